//! Tests of JSON documents, which compare reads and edits of the split form with the same operations on plain text.

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::sample::Index;

use super::super::elements::tests::{check_elements, take_edits};
use super::*;

fn parse(json: &str) -> Text {
    Text::parse(json).unwrap()
}

fn item(value: Text) -> Child {
    Child { name: None, value }
}

#[test]
fn text_has_one_spelling() {
    for (json, canonical) in [
        (r#" { "b" : [ 1 , 2.50, {} ] , "a" : null } "#, r#"{"b":[1,2.5,{}],"a":null}"#),
        (r#"{"a":1,"b":2,"\u0061":{"c":1,"c":2}}"#, r#"{"a":{"c":2},"b":2}"#),
        (r#""\u00e9\/\u0000\ud83d\ude00\n""#, r#""é/\u0000😀\n""#),
        ("[1E2,1e21,-0,0.10000000000000000555,1e-7]", "[100.0,1e21,-0.0,0.1,1e-7]"),
        ("[18446744073709551615,18446744073709551616]", "[18446744073709551615,1.8446744073709552e19]"),
    ] {
        assert_eq!(parse(json).as_bytes(), canonical.as_bytes(), "{json}");
    }
}

#[test]
fn depth_is_limited() {
    let nested = |depth| Text::parse(&("[".repeat(depth) + &"]".repeat(depth)));
    let deepest = nested(DEPTH_MAX).unwrap();
    assert_eq!((deepest.depth(), Json::new(deepest.clone()).to_text()), (DEPTH_MAX, deepest));
    assert!(nested(DEPTH_MAX + 1).is_err() && nested(1_000_000).is_err());
}

fn any_text() -> impl Strategy<Value = Text> {
    const STRING: &str = r#"[ab"\\,:\[\]{}\x00é]{0,12}"#;
    let scalar = prop_oneof![
        Just(Text::NULL),
        any::<bool>().prop_map(Text::from_bool),
        any::<i64>().prop_map(Text::from_integer),
        any::<f64>().prop_filter_map("finite", Text::from_float),
        STRING.prop_map(|string| Text::from_string(&string)),
    ];
    scalar.prop_recursive(4, 40, 6, |inner| {
        let member = |(name, value): (String, Text)| Child { name: Some(Text::from_string(&name)), value };
        prop_oneof![
            vec(inner.clone(), 0..6)
                .prop_map(|items| Text::container(Kind::Array, items.into_iter().map(item))),
            btree_map(STRING, inner, 0..6).prop_map(move |members| Text::container(
                Kind::Object,
                members.into_iter().rev().map(member)
            )),
        ]
    })
}

/// Returns a copy of `text` in which `change` has been applied to the value at `location`.
fn changed(text: &Text, location: &[u32], change: &dyn Fn(&Text) -> Text) -> Text {
    let Some((index, rest)) = location.split_first() else { return change(text) };
    let mut children: Vec<_> = text.children().collect();
    let child = &mut children[*index as usize].value;
    *child = changed(child, rest, change);
    Text::container(text.kind(), children)
}

/// Checks every way to read a value, and returns how many elements lie below it.
fn check_node(json: &Json, node: &Node, text: &Text) -> usize {
    assert_eq!((json.text(node), json.len(node)), (text.clone(), text.children().count()));
    let mut elements = 0;
    for (index, Child { name, value }) in text.children().enumerate() {
        elements += check_node(json, &json.child(node, index).unwrap(), &value);
        if let Some(name) = &name {
            let member = json.member(node, name).map(|(index, member)| (index, json.text(&member)));
            assert_eq!(member, Some((index, value)));
        }
        if matches!(node, Node::Split(_)) {
            elements += 1 + usize::from(name.is_some());
        }
    }
    elements
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn canonical_text_is_parsed_to_itself(text in any_text()) {
        prop_assert_eq!(parse(std::str::from_utf8(text.as_bytes()).unwrap()), text);
    }

    #[test]
    fn edits_match_those_on_plain_text_and_leave_no_element_behind(
        mut model in any_text(),
        steps in vec((vec(any::<Index>(), 0..4), any::<[Index; 2]>(), vec(any_text(), 0..3), 0..4), 0..20),
    ) {
        let mut json = Json::new(model.clone());
        take_edits(&mut json);
        let before = json.clone();
        for (nth, (way, [start, count], values, choice)) in steps.into_iter().enumerate() {
            let mut location = Vec::new();
            for index in way {
                let len = json.len(&json.at(&location).unwrap());
                location.extend((len > 0).then(|| index.index(len) as u32));
            }
            let node = json.at(&location).unwrap();
            if choice == 0 || !node.kind().is_container() {
                let value = values.first().cloned().unwrap_or(Text::NULL);
                json.replace(&location, &value);
                model = changed(&model, &location, &|_| value.clone());
            } else {
                let start = start.index(json.len(&node) + 1);
                let range = start..start + count.index(json.len(&node) - start + 1);
                let name = |at| (node.kind() == Kind::Object).then(|| Text::from_string(&format!("{nth}.{at}")));
                let new: Vec<_> = (0..).zip(values).map(|(at, value)| Child { name: name(at), value }).collect();
                json.splice(&location, range.clone(), &new);
                model = changed(&model, &location, &|old| {
                    let mut children: Vec<_> = old.children().collect();
                    children.splice(range.clone(), new.clone());
                    Text::container(old.kind(), children)
                });
            }
            prop_assert_eq!(json.text_len(), model.as_bytes().len());
            let own = 1 + usize::from(json.elements.get(&COUNTERS).is_some());
            prop_assert_eq!(own + check_node(&json, &json.root(), &model), json.count());
        }
        check_elements(&before, &mut json);
    }
}

#[test]
fn items_keep_their_order_when_a_gap_is_used_up() {
    let mut json = Json::new(parse(r#"["the first item","the last item"]"#));
    (0..200).for_each(|n| json.splice(&[], 1..1, &[item(Text::from_integer(n))]));
    let inserted = json.children(&json.root(), 1).take(200);
    assert!(inserted.map(|child| json.text(&child.value).to_integer().unwrap()).eq((0..200).rev()));
}

#[test]
fn a_small_change_to_a_large_document_is_a_short_edit() {
    let order = |n| format!(r#""order {n}":{{"paid":false,"items":["tea","milk","sugar"]}}"#);
    let mut json = Json::new(parse(&format!("{{{}}}", (0..5_000).map(order).collect::<Vec<_>>().join(","))));
    take_edits(&mut json);
    let finished = crate::pages::inline(|| {
        let (index, _) = json.member(&json.root(), &Text::from_string("order 2500")).unwrap();
        json.replace(&[index as u32, 0], &Text::from_bool(true));
        json.splice(&[], 7..8, &[]);
    });
    assert_eq!(finished, Ok(()));
    assert!(take_edits(&mut json).unwrap().len() < 400);
}

#[test]
fn a_cycle_of_references_is_damage() {
    let mut json = Json::new(parse(r#"["the first item","the last item"]"#));
    let Node::Split(root) = json.root() else { panic!("it is split") };
    json.put(&root.key(0), &root.reference()).unwrap();
    assert_eq!(crate::pages::blocking(|| json.to_text()), Err(Damaged.into()));
}
