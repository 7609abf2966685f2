//! Targets for JSON texts and paths, and for the arguments of FT commands. An input is lines.

use holdfast_json::{Budget, Edit, Json, Path, Place, Text};

fn lines(input: &[u8]) -> Vec<&[u8]> {
    input.split(|byte| *byte == b'\n').collect()
}

/// A document, then paths. Each value that a path names can be replaced at its place.
pub fn json(input: &[u8]) {
    let lines = lines(input);
    let Ok(text) = Text::parse(lines[0]) else { return };
    let again = Text::parse(text.as_str().as_bytes()).expect("a compact text is JSON");
    // A value that a repeated name has replaced counts for the depth. So a replica, which reads the compact
    // text, accepts all that its master has.
    assert!(again.as_str() == text.as_str() && again.depth() <= text.depth());
    let (json, new) = (Json::of(&text), Text::boolean(true));
    for path in lines[1..].iter().filter_map(|line| Path::parse(line).ok()) {
        for found in path.matches(json.root(), &mut Budget::default()).into_iter().flatten().take(10) {
            let (mut changed, place) = (json.clone(), Place::of(&found.steps));
            changed.edit(&place, &Edit::Put(std::borrow::Cow::Borrowed(&new))).expect("the place exists");
            assert_eq!(changed.text_bytes() + found.value.text_bytes(), json.text_bytes() + "true".len());
        }
    }
}

/// The arguments of FT.CREATE after the name, an empty line, and those of FT.AGGREGATE or FT.HYBRID after the
/// index.
pub fn search(input: &[u8]) {
    let lines = lines(input);
    if let Some(empty) = lines.iter().position(|line| line.is_empty()) {
        holdfast_search::check_aggregation(&lines[..empty], &lines[empty + 1..]).ok();
    }
}

pub const JSON_SEED: &str =
    "{\"a\":[1,2.5e3,{\"b\":\"\\u00e9\\n\"}],\"a b\":null}\n$..b\n.a[-1]\n$.a[0:2,?(@>1&&!@.b)]\n$['a b'].*";
pub const SEARCH_SEED: &str = "SCHEMA\nt\nTAG\nINDEXMISSING\nn\nNUMERIC\nx\nTEXT\ng\nGEO\nv\nVECTOR\nFLAT\n6\nTYPE\nINT8\nDIM\n1\n\
    DISTANCE_METRIC\nIP\n\n(@t:{a*|\"b\"} -@n:[(1 $p]|~%w% \"a b\" ismissing(@t) @g:[1 2 3 km])=>[KNN 2 @v $p AS d]\nDIALECT\n2\nPARAMS\n2\np\n7\n\
    APPLY\n-(@n+1e2)^2%3\nAS\nm\nFILTER\n@m>=$p&&!(@t=='a')\nGROUPBY\n1\n@t\nREDUCE\nSUM\n1\n@d\nSORTBY\n2\n@t\nDESC\nWITHCURSOR";
pub const HYBRID_SEED: &str = "SCHEMA\nx\nTEXT\nv\nVECTOR\nFLAT\n6\nTYPE\nINT8\nDIM\n1\nDISTANCE_METRIC\nL2\n\n\
    SEARCH\na\nYIELD_SCORE_AS\ns\nVSIM\n@v\n$p\nKNN\n2\nK\n3\nFILTER\n1\nb\nCOMBINE\nRRF\n2\nWINDOW\n5\nAPPLY\n\
    case(@s,split(upper(@x)),matched_terms())\nAS\nm\nGROUPBY\n1\n@m\nREDUCE\nFIRST_VALUE\n3\n@x\nBY\n@s\nPARAMS\n2\np\n7";
