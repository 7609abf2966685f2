//! Estimates a count from registers: Otmar Ertl, "New cardinality estimation algorithms for HyperLogLog
//! sketches" (arXiv:1702.01284). Each step rounds as in Redis, so that both servers give the same number.

use super::registers::{REGISTERS, Registers};

/// Highest rank that an element can have.
const RANK_MAX: usize = 64 - REGISTERS.ilog2() as usize + 1;

/// Number of registers with each rank. Six bits can hold values above the highest possible rank.
pub type Histogram = [u32; 64];

/// The estimated count for these registers.
pub fn of_registers(registers: &Registers) -> u64 {
    // Use several histograms, because most registers have one of a few ranks. With a single histogram, each
    // increment would have to wait for the previous one.
    let mut parts = [[0; 64]; 4];
    for ranks in registers.as_chunks::<4>().0 {
        parts.iter_mut().zip(ranks).for_each(|(part, rank)| part[usize::from(rank % 64)] += 1);
    }
    of_histogram(&std::array::from_fn(|rank| parts.iter().map(|part| part[rank]).sum()))
}

/// The estimated count for registers with these ranks.
pub fn of_histogram(histogram: &Histogram) -> u64 {
    /// 0.5 / ln 2
    const ALPHA: f64 = 0.721_347_520_444_481_7;
    let all = REGISTERS as f64;
    let highest = f64::from(histogram[RANK_MAX]);
    let mut sum = all * tau((all - highest) / all);
    for &registers in histogram[1..RANK_MAX].iter().rev() {
        sum = (sum + f64::from(registers)) * 0.5;
    }
    sum += all * sigma(f64::from(histogram[0]) / all);
    (ALPHA * all * all / sum).round() as u64
}

/// Ertl's function σ, for registers without an element.
fn sigma(mut share: f64) -> f64 {
    if share == 1.0 {
        return f64::INFINITY;
    }
    let mut factor = 1.0;
    let mut sum = share;
    loop {
        share *= share;
        let before = sum;
        sum += share * factor;
        factor += factor;
        if sum == before {
            return sum;
        }
    }
}

/// Ertl's function τ, for registers of the highest rank.
fn tau(mut share: f64) -> f64 {
    if share == 0.0 || share == 1.0 {
        return 0.0;
    }
    let mut factor = 1.0;
    let mut sum = 1.0 - share;
    loop {
        share = share.sqrt();
        let before = sum;
        factor *= 0.5;
        sum -= (1.0 - share) * (1.0 - share) * factor;
        if sum == before {
            return sum / 3.0;
        }
    }
}
