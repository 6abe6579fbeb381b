//! Patterns for words and tags.

use memchr::memmem;
use smallvec::SmallVec;
use tercet_commands::glob::glob_match;

use crate::Result;
use crate::budget::Budget;
use crate::errors::check_limit;
use crate::index::Dictionary;

/// Of a byte in a pattern with a byte in a term.
const COMPARISONS_PER_STEP: usize = 8;
const COMPARISONS_MAX: usize = 1 << 26;

pub(super) enum Pattern {
    Exact(Vec<u8>),
    Prefix(Vec<u8>),
    Suffix(Vec<u8>),
    Infix(Vec<u8>),
    Glob(Vec<u8>),
    /// Within a Levenshtein distance.
    Fuzzy {
        word: String,
        edits: usize,
    },
}

impl Pattern {
    pub(super) fn affix(text: Vec<u8>, is_open_before: bool, is_open_after: bool) -> Self {
        match (is_open_before, is_open_after) {
            (false, false) => Self::Exact(text),
            (false, true) => Self::Prefix(text),
            (true, false) => Self::Suffix(text),
            (true, true) => Self::Infix(text),
        }
    }

    /// A glob pattern without classes.
    pub(super) fn wildcard(text: &[u8]) -> Self {
        let (mut glob, mut is_escaped) = (Vec::new(), false);
        for &byte in text {
            if byte == b'[' && !is_escaped {
                glob.push(b'\\');
            }
            glob.push(byte);
            is_escaped = byte == b'\\' && !is_escaped;
        }
        Self::Glob(glob)
    }

    /// The numbers of all terms that match.
    pub(super) fn expand(&self, dictionary: &Dictionary, budget: &mut Budget) -> Result<SmallVec<[u32; 4]>> {
        let prefix = match self {
            Self::Exact(term) => {
                return budget.scan(term.len()).map(|()| dictionary.find(term).into_iter().collect());
            }
            Self::Prefix(prefix) => &prefix[..],
            Self::Glob(glob) => glob.split(|byte| b"*?\\".contains(byte)).next().unwrap_or_default(),
            Self::Suffix(_) | Self::Infix(_) | Self::Fuzzy { .. } => b"",
        };
        budget.scan(prefix.len())?;
        let mut numbers = SmallVec::new();
        for (term, number) in dictionary.with_prefix(prefix) {
            if self.matches(term, budget)? {
                numbers.push(*number);
            }
        }
        Ok(numbers)
    }

    fn matches(&self, term: &[u8], budget: &mut Budget) -> Result<bool> {
        budget.scan(term.len())?;
        Ok(match self {
            Self::Exact(text) => term == text,
            Self::Prefix(text) => term.starts_with(text),
            Self::Suffix(text) => term.ends_with(text),
            Self::Infix(text) => text.len() <= term.len() && memmem::find(term, text).is_some(),
            Self::Glob(glob) => {
                charge_product(glob.len(), term.len(), budget)?;
                glob_match(glob, term, false)
            }
            Self::Fuzzy { word, edits } => {
                budget.scan(word.len())?;
                let term = String::from_utf8_lossy(term);
                if term.chars().count().abs_diff(word.chars().count()) > *edits {
                    return Ok(false);
                }
                charge_product(word.len(), term.len(), budget)?;
                strsim::levenshtein(word, &term) <= *edits
            }
        })
    }
}

/// For a match in quadratic time, which cannot be stopped once it has begun.
fn charge_product(pattern_len: usize, term_len: usize, budget: &mut Budget) -> Result<()> {
    let comparisons = pattern_len.saturating_mul(term_len);
    check_limit(comparisons, COMPARISONS_MAX, "comparisons of a pattern with one term")?;
    budget.step(comparisons / COMPARISONS_PER_STEP)
}
