//! The result of a section: rows with a verdict against their goals, tables of details, plots.

use std::fmt::Write as _;

use crate::statistics::Spread;

/// How a measurement compares with its goal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// Reached.
    Met,
    /// Not reached.
    Missed,
    /// There is no goal, or this run cannot judge it; then the row says why.
    Reported,
}

impl Verdict {
    /// `Met` if the goal holds, else `Missed`.
    pub fn of(holds: bool) -> Self {
        if holds { Self::Met } else { Self::Missed }
    }

    fn word(self) -> &'static str {
        match self {
            Self::Met => "met",
            Self::Missed => "**missed**",
            Self::Reported => "reported",
        }
    }
}

/// The bound that a measurement must satisfy to reach its goal.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Bound {
    /// At least this.
    AtLeast(f64),
    /// At most this.
    AtMost(f64),
}

impl Bound {
    /// Whether `value` satisfies the bound.
    pub fn holds(self, value: f64) -> bool {
        match self {
            Self::AtLeast(bound) => value >= bound,
            Self::AtMost(bound) => value <= bound,
        }
    }

    /// The limit as text, such as `≥ 2×`.
    pub fn text(self, unit: &str) -> String {
        match self {
            Self::AtLeast(bound) => format!("≥ {bound}{unit}"),
            Self::AtMost(bound) => format!("≤ {bound}{unit}"),
        }
    }
}

/// A row of the report's table.
#[derive(Clone, Debug)]
pub struct Finding {
    /// The work that was measured.
    pub work: String,
    /// The measurements, as text.
    pub measured: String,
    /// The goal, as text.
    pub goal: String,
    /// Whether the goal is reached.
    pub verdict: Verdict,
}

impl Finding {
    /// Judges the median of `ratios` (holdfast / peer, one per round) by `bound`. `of` names the
    /// measured quantity, `figures` is added to the text. Without ratios the row is only reported.
    pub fn from_ratio(work: &str, of: &str, ratios: Vec<f64>, bound: Bound, figures: &str) -> Self {
        let goal = format!("{of} {}", bound.text("×"));
        let Some(spread) = Spread::of(ratios) else {
            let measured = format!("{of}: too short to tell {figures}");
            return Self { work: work.to_owned(), measured, goal, verdict: Verdict::Reported };
        };
        let measured = format!("{of} {spread}{}{figures}", if figures.is_empty() { "" } else { "; " });
        Self { work: work.to_owned(), measured, goal, verdict: Verdict::of(bound.holds(spread.median)) }
    }

    /// Judges the largest of these measurements.
    pub fn from_largest(work: &str, figures: &[f64], unit: &str, at_most: f64) -> Self {
        let Spread { smallest, median, largest } = Spread::of(figures.to_vec()).expect("there is a figure");
        let range = if figures.len() > 1 { format!(" ({smallest:.2}..{largest:.2})") } else { String::new() };
        let (measured, bound) = (format!("{median:.2}{unit}{range}"), Bound::AtMost(at_most));
        Self {
            work: work.to_owned(),
            measured,
            goal: bound.text(unit),
            verdict: Verdict::of(bound.holds(largest)),
        }
    }

    /// A row without a goal.
    pub fn reported(work: &str, measured: String) -> Self {
        Self { work: work.to_owned(), measured, goal: "report".to_owned(), verdict: Verdict::Reported }
    }
}

/// A plot.
#[derive(Clone, Debug)]
pub struct Plot {
    /// Name of its file, without directory.
    pub file: String,
    /// Its caption in the report.
    pub caption: String,
    /// Its content.
    pub svg: String,
}

/// The result of a section.
#[derive(Default, Debug)]
pub struct Findings {
    /// Rows of the table.
    pub rows: Vec<Finding>,
    /// Markdown: how the section measured, and the measurements behind the rows.
    pub details: String,
    /// Plots; each becomes a file.
    pub plots: Vec<Plot>,
}

impl Findings {
    /// Adds a table to the details.
    pub fn table(&mut self, heads: &[&str], rows: impl IntoIterator<Item = Vec<String>>) {
        let mut add = |cells: &[String]| {
            writeln!(self.details, "| {} |", cells.join(" | ")).expect("writing to a String cannot fail");
        };
        add(&heads.iter().map(|&head| head.to_owned()).collect::<Vec<_>>());
        add(&vec!["---".to_owned(); heads.len()]);
        rows.into_iter().for_each(|row| add(&row));
        self.details.push('\n');
    }

    /// Adds a paragraph to the details.
    pub fn paragraph(&mut self, text: &str) {
        self.details.push_str(text);
        self.details.push_str("\n\n");
    }

    /// Adds a picture.
    pub fn plot(&mut self, file: &str, caption: &str, svg: String) {
        self.plots.push(Plot { file: file.to_owned(), caption: caption.to_owned(), svg });
    }
}

/// The rows as a Markdown table.
pub fn table(rows: &[Finding]) -> String {
    let mut text = "| work | measured | goal | |\n|---|---|---|---|\n".to_owned();
    for row in rows {
        writeln!(text, "| {} | {} | {} | {} |", row.work, row.measured, row.goal, row.verdict.word())
            .expect("writing to a String cannot fail");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_is_judged_by_its_median() {
        let row = |ratios: &[f64]| {
            Finding::from_ratio("SET", "rate", ratios.to_vec(), Bound::AtLeast(2.0), "1 / 2")
        };
        assert_eq!(row(&[1.0, 2.0, 9.0]).verdict, Verdict::Met);
        assert_eq!(row(&[1.9, 1.8, 9.0]).verdict, Verdict::Missed);
        assert_eq!(row(&[]).verdict, Verdict::Reported);
        let missed = table(&[row(&[1.5])]);
        assert!(
            missed.ends_with("| SET | rate **1.50** (1.50..1.50); 1 / 2 | rate ≥ 2× | **missed** |\n"),
            "{missed}"
        );
        assert!(Bound::AtMost(0.3).holds(0.3) && !Bound::AtMost(0.3).holds(0.31));
    }
}
