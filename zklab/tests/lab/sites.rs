//! Tests the selector `site[N]`.

use serde_json::{Value, json};

use crate::fixture::LabFixture;

#[test]
fn site_selects_the_nodes_that_the_profile_puts_there() {
    let lab = LabFixture::new();
    std::fs::write(lab.dir().join("two.toml"), "sites = 2").unwrap();
    let text = lab.expect(0, "up --nodes 3 --profile two.toml");
    assert!(text.contains("site[1] n1 n3, site[2] n2"), "{text}");

    let links = &lab.json("link set site[2]>site[1] --delay 1ms")["links"];
    assert_eq!(*links, json!(["n2>n1", "n2>n3"]));

    let killed = lab.json("kill site[1] --as host");
    let ids = killed["nodes"]
        .as_array()
        .unwrap()
        .iter()
        .map(|node| &node["id"]);
    assert_eq!(Value::from_iter(ids.cloned()), json!(["n1", "n3"]));

    assert!(lab.expect(2, "isolate site[3]").contains("from 1 to 2"));
}

#[test]
fn scenario_without_a_profile_is_rejected_before_its_lab_starts() {
    let lab = LabFixture::new();
    std::fs::write(
        lab.dir().join("a.toml"),
        "step = [{ do = 'isolate site[1]' }]",
    )
    .unwrap();
    let text = lab.expect(2, "run a.toml");
    assert!(text.contains("site[1] needs a link profile"), "{text}");
}
