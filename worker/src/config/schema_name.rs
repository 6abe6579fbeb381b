//! The name of the PostgreSQL schema that holds a store. Pure.
//!
//! Several stores may share a database, each in a schema of its own. Statements and migrations are written for the
//! default schema, and [`SchemaName::apply`] adapts them to another.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

const DEFAULT: &str = "tercet";
/// PostgreSQL would cut a longer name off, so that two names could mean one schema.
const BYTES_MAX: usize = 63;

/// The texts in which the word `tercet` is no schema: our custom parameters, and a command in a table's comment.
const OTHER_MEANINGS: [&str; 5] =
    ["tercet.allow_publication", "tercet.bound_to", "tercet.is_sole", "tercet.is_worker", "tercet serve"];

/// The key words of PostgreSQL up to version 18 that cannot qualify both a table and a type without quotes.
const SQL_WORDS: &str = "all analyse analyze and any array as asc asymmetric authorization between bigint binary bit \
    boolean both case cast char character check coalesce collate collation column concurrently constraint create cross \
    current_catalog current_date current_role current_schema current_time current_timestamp current_user dec decimal \
    default deferrable desc distinct do else end except exists extract false fetch float for foreign freeze from full \
    grant greatest group grouping having ilike in initially inner inout int integer intersect interval into is isnull \
    join json json_array json_arrayagg json_exists json_object json_objectagg json_query json_scalar json_serialize \
    json_table json_value lateral leading least left like limit localtime localtimestamp merge_action national natural \
    nchar none normalize not notnull null nullif numeric offset on only or order out outer overlaps overlay placing \
    position precision primary real references returning right row select session_user setof similar smallint some \
    substring symmetric system_user table tablesample then time timestamp to trailing treat trim true union unique user \
    using values varchar variadic verbose when where window with xmlattributes xmlconcat xmlelement xmlexists xmlforest \
    xmlnamespaces xmlparse xmlpi xmlroot xmlserialize xmltable";
/// The further words that PL/pgSQL reserves, in which some of our functions are written.
const PLPGSQL_WORDS: &str = "begin by declare execute foreach if loop strict while";

/// The name of a store's schema.
///
/// Invariant: it needs no quotes as an identifier, inside a string or an array of SQL, or in a shell. It is not the name
/// of a schema that PostgreSQL provides.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SchemaName(Arc<str>);

impl Default for SchemaName {
    fn default() -> Self {
        Self(DEFAULT.into())
    }
}

impl fmt::Display for SchemaName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for SchemaName {
    /// The end of a sentence that begins with "expected".
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let is_plain = name.chars().all(|c| is_in_word(c) && !c.is_ascii_uppercase())
            && name.starts_with(|c: char| !c.is_ascii_digit());
        if !is_plain || name.len() > BYTES_MAX {
            return Err(format!(
                "up to {BYTES_MAX} lowercase letters, digits and underscores, beginning with no digit"
            ));
        }
        if name.starts_with("pg_") || ["public", "information_schema"].contains(&name) {
            return Err("a schema for Tercet alone, and not one of PostgreSQL's".to_owned());
        }
        if SQL_WORDS.split(' ').chain(PLPGSQL_WORDS.split(' ')).any(|word| word == name) {
            return Err("a name that is no key word of SQL".to_owned());
        }
        Ok(Self(name.into()))
    }
}

fn is_in_word(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

impl SchemaName {
    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub fn is_default(&self) -> bool {
        self.as_str() == DEFAULT
    }

    /// Puts this name wherever `sql` names the default schema, also in strings and in the bodies of functions. So the text
    /// must hold no data of users, which belongs into parameters anyway. A second call changes nothing more.
    pub(crate) fn apply<'a>(&self, sql: &'a str) -> Cow<'a, str> {
        if self.is_default() {
            return Cow::Borrowed(sql);
        }
        let (mut applied, mut copied) = (String::with_capacity(sql.len()), 0);
        for (start, _) in sql.match_indices(DEFAULT) {
            let end = start + DEFAULT.len();
            let is_word = !sql[..start].ends_with(is_in_word) && !sql[end..].starts_with(is_in_word);
            if is_word && !OTHER_MEANINGS.iter().any(|other| sql[start..].starts_with(other)) {
                applied.extend([&sql[copied..start], self.as_str()]);
                copied = end;
            }
        }
        Cow::Owned(applied + &sql[copied..])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_plain_name_of_ones_own_is_accepted() {
        for name in ["tercet", "cache", "_1", "shop_staging2", &"x".repeat(63)] {
            assert_eq!(name.parse::<SchemaName>().unwrap().as_str(), name);
        }
        let malformed = ["", "1st", "Jobs", "a-b", "a.b", "a b", "a'b", "a$$", "ü", &"x".repeat(64)];
        let taken = ["public", "information_schema", "pg_temp", "user", "values", "loop"];
        for name in malformed.into_iter().chain(taken) {
            assert!(name.parse::<SchemaName>().is_err(), "{name}");
        }
    }

    #[test]
    fn the_name_replaces_the_default_schema_and_nothing_else() {
        let name: SchemaName = "tercet_2".parse().unwrap();
        for sql in [
            "TABLE @.entry, @.redo; CREATE SCHEMA @",
            "SELECT '{@.a,@.b}'::regclass[], 0::@.ballot, '@.' || name, TG_TABLE_SCHEMA <> '@'",
            "SET tercet.is_worker = on; SELECT 'tercet serve', my_tercet, tercets, 'Tercet', @.checksum_of(t)",
        ] {
            let expected = sql.replace('@', "tercet_2");
            assert_eq!(name.apply(&sql.replace('@', "tercet")), expected);
            assert_eq!(name.apply(&expected), expected);
        }
    }
}
