//! Arrays, Series and DataFrames inside JSON, as the Python SDK writes them.

use arqon_compare::Decision;
use serde_json::{Value, json};

use super::*;

fn column(name: &str, data: [f64; 2]) -> Value {
    json!({ "name": name, "dtype": "float64", "data": data })
}

fn frame(columns: [(&str, [f64; 2]); 2]) -> Value {
    json!({ "$dataframe": columns.map(|(name, data)| column(name, data)), "index": column("", [0.0, 1.0]) })
}

#[test]
fn rules_name_the_plain_or_the_encoded_path() {
    type Encode = fn([f64; 2]) -> Value;
    let array: Encode = |data| json!({ "v": { "$array": "float32", "shape": [2], "data": data } });
    let matrix: Encode = |data| json!({ "v": { "$array": "float32", "shape": [1, 2], "data": [data] } });
    let series: Encode = |data| json!({ "v": { "$series": column("p", data), "index": column("", [0.0, 1.0]) } });
    let table: Encode = |data| frame([("id", [1.0, 2.0]), ("p", data)]);
    for (encode, plain, encoded) in [
        (array, "v", "v.data"),
        (matrix, "v[*]", "v.data[0]"),
        (series, "v", "v.$series.data"),
        (table, "p", "$dataframe[1].data"),
        (table, "p", "$dataframe[*].data"),
    ] {
        let [old, near, far] = [[1.0, 2.0], [1.0, 2.01], [2.0, 1.0]].map(|data| succeeded(&encode(data).to_string()));
        assert_eq!(classify("", &old, &near), format!("changed: {plain}[*]"));
        for path in [plain, encoded] {
            for entry in [
                format!("cosine=[{{path='{path}',at_least=0.99}}]"),
                format!("tolerance=[{{path='{path}[*]',absolute=0.1}}]"),
                format!("ignore=['{path}[1]']"),
            ] {
                let jobs = [&near, &far].map(|new| (Some(old.clone()), Some(new.clone()), None));
                let summary = compared(&format!("[[rule]]\nschema='*'\n{entry}"), &jobs);
                assert_eq!((summary.counts.equal, summary.rule_warnings), (1, Vec::new()), "{entry}");
            }
        }
    }
}

#[test]
fn the_names_and_the_order_of_columns_are_compared() {
    let of = |columns| succeeded(&frame(columns).to_string());
    let old = of([("a", [1.0; 2]), ("index", [1.0; 2])]);
    let swapped = of([("index", [1.0; 2]), ("a", [1.0; 2])]);
    for (entry, new, expected) in [
        ("", &swapped, "changed: $index.name, a.name"),
        ("by_key=[{path='$dataframe',key='name'}]", &swapped, "equal"),
        ("unordered=['$dataframe']", &swapped, "equal"),
        ("ignore=['index']", &of([("a", [1.0; 2]), ("index", [2.0; 2])]), "changed: $index[*]"),
    ] {
        assert_eq!(classify(&format!("[[rule]]\nschema='*'\n{entry}"), &old, new), expected, "{entry}");
    }
}

#[test]
fn noise_in_one_column_excuses_no_other() {
    for (shift, is_pivot, decision) in
        [(0.0, false, Decision::Pass), (1.0, false, Decision::Fail), (0.0, true, Decision::Pass)]
    {
        let jobs = (0..400u32).map(|number| {
            let name = if is_pivot { format!("day{number}") } else { "revenue".to_owned() };
            let outcomes = [0, 1, 2].map(|run| {
                let random = |row| (xxhash_rust::xxh3::xxh3_64_with_seed(&[row, run], number.into()) % 9_999) as f64;
                let id = f64::from(number) + if run == 1 { shift } else { 0.0 };
                Some(succeeded(&frame([("id", [id; 2]), (&name, [0, 1].map(random))]).to_string()))
            });
            outcomes.into()
        });
        let summary = compared("", &jobs.collect::<Vec<_>>());
        assert_eq!(summary.verdict.decision, decision, "{}", summary.verdict);
        assert!(summary.paths.iter().all(|changed| changed.path == "id[*]"));
        assert_eq!(summary.verdict.paths[0].path, if is_pivot { "*[*]" } else { "revenue[*]" });
    }
}
