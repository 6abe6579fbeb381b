//! ETags and conditional requests (RFC 9110, 8.8.3 and 13).
//!
//! Under `/api/kv` a version's ETag is its ballot, never used twice for one key. It is weak, because answers
//! name the replica that they come from, and so differ in their bytes. But it identifies the value exactly,
//! so `If-Match` accepts it, although RFC 9110 asks for a strong ETag there. Writes hand their conditions to
//! the coordinator, which checks them against the version that the write would replace, so no other write can
//! come between the check and the write.

use http::{HeaderMap, HeaderName, HeaderValue, header};
use tercet_common::{Ballot, VectorClock};
use utoipa::IntoParams;

use super::problem::Problem;

pub(super) const CLOCK: HeaderName = HeaderName::from_static("x-tercet-clock");
/// The maximum number of vector clock entries in a response header. A longer clock is left out, because
/// clients stop at about 8 KiB of headers.
const CLOCK_HEADER_ENTRIES_MAX: usize = 64;

/// The conditions of one request.
#[derive(Debug, Clone, PartialEq, Eq, Default, IntoParams)]
#[into_params(parameter_in = Header)]
pub(super) struct Conditions {
    /// Only if the value has one of these ETags; with `*`, only if the key exists.
    #[param(rename = "If-Match", value_type = Option<String>, nullable = false)]
    if_match: Option<Tags>,
    /// Only if the value has none of these ETags; with `*`, only if the key does not exist.
    #[param(rename = "If-None-Match", value_type = Option<String>, nullable = false)]
    if_none_match: Option<Tags>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Tags {
    /// The header is `*`, which matches any existing version.
    Any,
    /// The entity tags that the header lists, without their quotes. Weak and strong tags are treated alike.
    Listed(Vec<String>),
}

/// The result of checking conditions against the stored version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Precondition {
    Proceed,
    /// `If-Match` does not match the stored version, or there is no stored version.
    Changed,
    /// `If-None-Match` matches the stored version. The status is then 304 for a read, and 412 for a write.
    Same,
}

impl Conditions {
    /// Parses the headers `If-Match` and `If-None-Match`. A condition that cannot be understood is refused,
    /// because ignoring it would make the write unconditional.
    pub(super) fn of(headers: &HeaderMap) -> Result<Self, Problem> {
        Ok(Self {
            if_match: parse(headers, header::IF_MATCH)?,
            if_none_match: parse(headers, header::IF_NONE_MATCH)?,
        })
    }

    /// Parses the conditions of an operation in a batch, which come as fields rather than headers.
    pub(super) fn of_lines(if_match: Option<&str>, if_none_match: Option<&str>) -> Result<Self, Problem> {
        let parse = |name, line: Option<&str>| {
            line.map(|line| parse_line(line).ok_or_else(|| malformed(name))).transpose()
        };
        Ok(Self {
            if_match: parse("if_match", if_match)?,
            if_none_match: parse("if_none_match", if_none_match)?,
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.if_match.is_none() && self.if_none_match.is_none()
    }

    pub(super) fn judge(&self, current: Option<Ballot>) -> Precondition {
        self.judge_tags(current.map(|ballot| ballot.to_string()).as_slice())
    }

    /// Checks the conditions against `current`, the unquoted entity tags that stand for the stored value. The
    /// list is empty if there is no value.
    pub(super) fn judge_tags(&self, current: &[String]) -> Precondition {
        let named = |tags: &Tags| match tags {
            Tags::Any => !current.is_empty(),
            Tags::Listed(tags) => current.iter().any(|tag| tags.contains(tag)),
        };
        if self.if_match.as_ref().is_some_and(|tags| !named(tags)) {
            return Precondition::Changed;
        }
        if self.if_none_match.as_ref().is_some_and(named) {
            return Precondition::Same;
        }
        Precondition::Proceed
    }
}

/// Parses all headers of one name as a single list (RFC 9110, 5.3).
fn parse(headers: &HeaderMap, name: HeaderName) -> Result<Option<Tags>, Problem> {
    let lines = Vec::from_iter(headers.get_all(&name).iter().map(|line| line.to_str().unwrap_or_default()));
    let parse = || parse_line(&lines.join(",")).ok_or_else(|| malformed(name.as_str()));
    (!lines.is_empty()).then(parse).transpose()
}

fn malformed(name: &str) -> Problem {
    Problem::bad_request(format!(
        "`{name}` must be `*` or a list of ETags, each in double quotes as the ETag header has it"
    ))
}

fn parse_line(line: &str) -> Option<Tags> {
    let mut rest = line.trim();
    if rest == "*" {
        return Some(Tags::Any);
    }
    let mut tags = Vec::new();
    loop {
        let (opaque, tail) = rest.trim_prefix("W/").strip_prefix('"')?.split_once('"')?;
        tags.push(opaque.to_owned());
        let tail = tail.trim_start();
        if tail.is_empty() {
            return Some(Tags::Listed(tags));
        }
        rest = tail.strip_prefix(',')?.trim_start();
    }
}

/// Puts a version's ETag and clock into a response.
pub(super) fn describe(headers: &mut HeaderMap, ballot: Ballot, clock: &VectorClock) {
    if let Ok(tag) = HeaderValue::try_from(format!("W/\"{ballot}\"")) {
        headers.insert(header::ETAG, tag);
    }
    if clock.entries().len() <= CLOCK_HEADER_ENTRIES_MAX {
        let entries = clock.entries().iter().map(|(incarnation, n)| format!("{:x}:{n}", incarnation.0));
        if let Ok(text) = HeaderValue::try_from(entries.collect::<Vec<_>>().join(",")) {
            headers.insert(CLOCK, text);
        }
    }
}

#[cfg(test)]
mod tests {
    use tercet_common::{Epoch, Incarnation, Term};

    use super::*;

    fn ballot(seq: u64) -> Ballot {
        Ballot { epoch: Epoch(1), term: Term { n: 2, incarnation: Incarnation(0xab) }, seq }
    }

    fn conditions(headers: &[(HeaderName, &'static str)]) -> Result<Conditions, Problem> {
        let mut map = HeaderMap::new();
        for (name, value) in headers {
            map.append(name, HeaderValue::from_static(value));
        }
        Conditions::of(&map)
    }

    #[test]
    fn if_match_requires_the_named_version() {
        for (value, precondition) in [
            ("\"1.2.ab.7\"", Precondition::Proceed),
            ("\"x\" , \"1.2.ab.7\"", Precondition::Proceed),
            ("*", Precondition::Proceed),
            ("\"1.2.ab.8\"", Precondition::Changed),
            ("W/\"1.2.ab.7\"", Precondition::Proceed),
        ] {
            let conditions = conditions(&[(header::IF_MATCH, value)]).unwrap();
            assert_eq!(conditions.judge(Some(ballot(7))), precondition, "{value}");
            assert_eq!(conditions.judge(None), Precondition::Changed, "{value}");
        }
    }

    #[test]
    fn if_none_match_requires_another_version() {
        for (value, precondition) in [
            ("\"1.2.ab.7\"", Precondition::Same),
            ("W/\"1.2.ab.7\"", Precondition::Same),
            ("*", Precondition::Same),
            ("\"1.2.ab.8\"", Precondition::Proceed),
        ] {
            let conditions = conditions(&[(header::IF_NONE_MATCH, value)]).unwrap();
            assert_eq!(conditions.judge(Some(ballot(7))), precondition, "{value}");
            assert_eq!(conditions.judge(None), Precondition::Proceed, "{value}");
        }
    }

    #[test]
    fn repeated_condition_headers_form_one_list() {
        let two = conditions(&[(header::IF_MATCH, "\"a\""), (header::IF_MATCH, "\"1.2.ab.7\"")]).unwrap();
        assert_eq!(two.judge(Some(ballot(7))), Precondition::Proceed);
    }

    #[test]
    fn malformed_conditions_are_refused() {
        for value in ["", "1.2.ab.7", "\"a", "\"a\" \"b\"", "\"a\",", "w/\"a\"", "*, \"a\""] {
            assert!(conditions(&[(header::IF_MATCH, value)]).is_err(), "{value}");
        }
        assert!(conditions(&[(header::IF_MATCH, "*"), (header::IF_MATCH, "\"a\"")]).is_err());
        assert!(conditions(&[]).unwrap().is_empty());
    }

    #[test]
    fn a_long_clock_stays_out_of_the_headers() {
        let mut headers = HeaderMap::new();
        let mut clock = VectorClock::new();
        clock.observe(Incarnation(0xab), 7);
        clock.observe(Incarnation(0xcd), 1);
        describe(&mut headers, ballot(7), &clock);
        assert_eq!(headers[header::ETAG], "W/\"1.2.ab.7\"");
        assert_eq!(headers[CLOCK], "ab:7,cd:1");
        headers.clear();
        (0..100).for_each(|i| clock.observe(Incarnation(i), 1));
        describe(&mut headers, ballot(7), &clock);
        assert!(!headers.contains_key(CLOCK));
    }
}
