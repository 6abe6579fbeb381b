//! Tests of FT.AGGREGATE and its cursors.

use tercet_commands::testing::show;

use super::{Server, script};

fn shop() -> Server {
    script(
        "
        ft.create i schema t text g tag s tag sortable n numeric
        hset 1 t one g a,b s X n 10 extra 5
        hset 2 t two g a s x n 3
        hset 3 t two g a n 8
        ",
    )
}

#[test]
fn steps() {
    shop().script(
        r#"
        ft.aggregate i one load *                                     -> [:1, {"t": "one", "g": "a,b", "s": "X", "n": "10", "extra": "5"}]
        ft.aggregate i * load 4 @__key extra as e filter @e>4         -> [:1, {"__key": "1", "e": "5"}]
        ft.aggregate i * sortby 4 @t desc @n asc max 2                -> [:3, {"t": "two", "n": "3"}, {"t": "two", "n": "8"}]
        ft.aggregate i * limit 1 1 sortby 1 @n apply @n*2 as n        -> [:3, {"n": "16"}]
        ft.aggregate i * groupby 1 @s                                 -> [:2, {"s": "x"}, {"s": nil}]
        ft.aggregate i * load 1 s groupby 1 @s groupby 0 reduce count 0 -> [:1, {"__generated_aliascount": "3"}]
        ft.aggregate i * apply split(@g) as g groupby 1 @g reduce sum 1 n as n -> [:2, {"g": "a", "n": "21"}, {"g": "b", "n": "10"}]
        ft.aggregate i * filter @extra                                -> -Property `extra` not loaded nor in schema
        ft.aggregate i * groupby 1 @g sortby 1 @n                     -> -Property `n` not loaded nor in pipeline
        ft.aggregate i * groupby 0 reduce collect 0                   -> -The reducer collect is not supported
        ft.aggregate i * apply matched_terms()                        -> -Unknown function name 'matched_terms'
        ft.aggregate i * apply abs()                                  -> -Wrong number of arguments for the function 'abs'
        "#,
    );
}

#[test]
fn reducers() {
    for (reducer, value) in [
        ("count_distinct 1 @t", r#""2""#),
        ("avg 1 n", r#""7""#),
        ("min 1 n", r#""3""#),
        ("max 1 n", r#""10""#),
        ("stddev 1 n", r#""3.60555127546""#),
        ("quantile 2 n 0.5", r#""8""#),
        ("quantile 2 n 0", r#""3""#),
        ("tolist 1 t", r#"["one", "two"]"#),
        ("random_sample 2 s 5", r#"["x", "x"]"#),
        ("first_value 1 t", r#""one""#),
        ("first_value 4 t by n asc", r#""two""#),
    ] {
        shop().script(&format!(
            r#"ft.aggregate i * groupby 0 reduce {reducer} as r -> [:1, {{"r": {value}}}]"#
        ));
    }
}

#[test]
fn expressions() {
    let mut server = shop();
    for (expression, value) in [
        ("1 + 2 * 3 - 4 - 1", "2"),
        ("2 ^ 3 ^ 2 % 10", "2"),
        ("1 / 3", "0.333333333333"),
        ("-1.5e-7", "-1.5e-07"),
        ("2 ^ 70", "1.18059162072e+21"),
        ("1 / 0", "nan"),
        ("1 || 0 && 0", "1"),
        ("'10' > 9 && '10' < '9' && !(NULL < 1)", "1"),
        ("case(exists('x' * 2), 1, 'null')", "null"),
        ("format('%s%% %s', 5, upper(substr('hello', -4, 2)))", "5% EL"),
        ("contains('banana', 'an') + startswith('ab', \"a\") + strlen('é')", "5"),
        ("timefmt(month(1700000000))", "2023-11-01T00:00:00Z"),
        ("parsetime('2023-11', '%Y-%m')", "1698796800"),
        ("parsetime('14 Nov 2023 11:13:20 PM +01:00', '%d %B %Y %r %z')", "1700000000"),
        ("timefmt(1700000000, '%c %Z')", "Tue Nov 14 22:13:20 2023 UTC"),
        ("parsetime(timefmt(1700000000))", "1700000000"),
        ("exists(timefmt(0, '%!'))", "0"),
        ("year(1700000000) + dayofweek(1700000000)", "2025"),
        ("geodistance('0,0', 0, 1)", "111226.3"),
    ] {
        let reply = server.ask("ft.aggregate i one apply ? as r", expression);
        assert_eq!(show(&reply), format!(r#"[:1, {{"r": "{value}"}}]"#), "{expression}");
    }
}

#[test]
fn a_cursor_is_not_affected_by_later_writes() {
    shop().script(
        r#"
        ft.aggregate i * load 1 n withcursor count 1    -> [[:3, {"n": "10"}], :7]
        del 2
        hset 3 n 0
        ft.cursor read i 7 count 5                      -> [[:3, {"n": "3"}, {"n": "8"}], :0]
        "#,
    );
}

#[test]
fn keys_are_read_only_for_the_rows_that_need_them() {
    let mut server = shop();
    for (command, keys) in [
        ("ft.search i * sortby g limit 1 1", 1),
        ("ft.search i * return 1 g", 0),
        ("ft.search i * sortby t limit 0 1", 3),
        ("ft.aggregate i * load 2 n g groupby 1 @g reduce sum 1 n", 0),
        ("ft.aggregate i * load * filter @n>3 sortby 1 @t max 1", 2),
    ] {
        server.script(command);
        assert_eq!(server.keys_read, keys, "{command}");
    }
}

#[test]
fn a_full_page_does_not_end_a_cursor() {
    shop().script(
        "
        ft.aggregate i two withcursor count 2    -> [[:2, {}, {}], :7]
        ft.cursor read i 7                       -> [[:0], :0]
        ",
    );
}

#[test]
fn a_sort_returns_ten_rows_unless_it_is_given_a_length() {
    let mut server = script("ft.create i schema n numeric");
    (0..15).for_each(|n| server.script(&format!("hset {n} n {n}")));
    for (steps, rows) in [
        ("load 1 n", 15),
        ("sortby 1 @n", 10),
        ("sortby 1 @n max 0", 10),
        ("sortby 1 @n max 12", 12),
        ("sortby 1 @n max 5 limit 2 99", 13),
        ("limit 0 99 apply -@n as m sortby 1 @m", 15),
        ("limit 0 99 groupby 1 @n sortby 1 @n", 10),
        ("sortby 1 @n groupby 1 @n", 15),
    ] {
        let reply = show(&server.ask(&format!("ft.aggregate i ? {steps}"), "*"));
        assert_eq!(reply.matches('{').count(), rows, "{steps}");
    }
}

#[test]
fn dialect_3_shows_all_matches_of_a_path_and_computes_with_the_first() {
    script(
        r#"
        ft.create i on json schema $.n[*] as n numeric $.g[*] as g tag
        json.set k $ {"n":[2,5],"g":["a"]}
        ft.aggregate i * load 3 g $.n $.none dialect 3                 -> [:1, {"g": "[\"a\"]", "$.n": "[[2,5]]"}]
        ft.aggregate i * apply @n*2 as m dialect 3                     -> [:1, {"n": "[2,5]", "m": "4"}]
        ft.aggregate i * load * dialect 4                              -> [:1, {"$": "[{\"n\":[2,5],\"g\":[\"a\"]}]"}]
        ft.aggregate i * groupby 1 @g reduce sum 1 n as s dialect 3    -> [:1, {"g": "a", "s": "2"}]
        "#,
    );
}
