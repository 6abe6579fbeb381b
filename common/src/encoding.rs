//! The building blocks of stored values: numbers, length-prefixed bytes, and records.
//!
//! A **record** is a name with data, or the removal of a name. Pages, roots and edits all consist
//! of records:
//!
//! ```text
//! length of the name ┆ name ┆ length of the data + 1, or 0 for a removal ┆ data
//! ```

/// The bytes do not decode to a value.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("a stored value is damaged")]
pub struct Damaged;

/// A decoded record: a name and its data. The data is `None` if the record removes the name.
pub(crate) type Record<'a> = (&'a [u8], Option<&'a [u8]>);

/// Appends a number in LEB128: seven bits a byte, the lowest first.
#[inline]
pub fn put_number(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Appends the length of `part` as a LEB128 number, followed by its bytes.
#[inline]
pub fn put_part(out: &mut Vec<u8>, part: &[u8]) {
    put_number(out, part.len() as u64);
    out.extend_from_slice(part);
}

pub(crate) fn put_record(out: &mut Vec<u8>, name: &[u8], data: Option<&[u8]>) {
    put_part(out, name);
    put_number(out, data.map_or(0, |data| data.len() as u64 + 1));
    out.extend_from_slice(data.unwrap_or_default());
}

/// The number of bytes that [`put_record`] appends.
pub(crate) fn record_len(name: &[u8], data: &[u8]) -> usize {
    let number_len = |number: usize| (usize::BITS - (number | 1).leading_zeros()).div_ceil(7) as usize;
    number_len(name.len()) + name.len() + number_len(data.len() + 1) + data.len()
}

#[inline]
pub fn take_number(input: &mut &[u8]) -> Result<u64, Damaged> {
    // Every search in a block reads dozens of short lengths, so their case is small enough to be inlined.
    if let [byte @ ..0x80, rest @ ..] = *input {
        *input = rest;
        return Ok(u64::from(*byte));
    }
    take_long_number(input)
}

#[inline(never)]
fn take_long_number(input: &mut &[u8]) -> Result<u64, Damaged> {
    let (mut number, mut shift) = (0, 0);
    loop {
        let [byte, rest @ ..] = *input else { return Err(Damaged) };
        *input = rest;
        number |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Ok(number);
        }
        shift += 7;
        if shift >= u64::BITS {
            return Err(Damaged);
        }
    }
}

#[inline]
fn take<'a>(input: &mut &'a [u8], len: u64) -> Result<&'a [u8], Damaged> {
    if len > input.len() as u64 {
        return Err(Damaged);
    }
    let (part, rest) = input.split_at(len as usize);
    *input = rest;
    Ok(part)
}

#[inline]
pub fn take_part<'a>(input: &mut &'a [u8]) -> Result<&'a [u8], Damaged> {
    let len = take_number(input)?;
    take(input, len)
}

#[inline]
pub(crate) fn take_record<'a>(input: &mut &'a [u8]) -> Result<Record<'a>, Damaged> {
    let name = take_part(input)?;
    match take_number(input)? {
        0 => Ok((name, None)),
        len => Ok((name, Some(take(input, len - 1)?))),
    }
}

pub(crate) fn parse_records(mut input: &[u8]) -> Result<Vec<Record<'_>>, Damaged> {
    std::iter::from_fn(|| (!input.is_empty()).then(|| take_record(&mut input))).collect()
}

/// Applies a sequence of puts and removals (`None`), and returns the names that remain with their last data, sorted by
/// name. This is fast if the records come in a few sorted runs.
pub(crate) fn net<N: Ord, D>(mut records: Vec<(N, Option<D>)>) -> impl Iterator<Item = (N, D)> {
    // The sort is stable, so the last record of a name stays the last.
    records.sort_by(|a, b| a.0.cmp(&b.0));
    records.dedup_by(|later, kept| {
        let is_same = later.0 == kept.0;
        if is_same {
            kept.1 = later.1.take();
        }
        is_same
    });
    records.into_iter().filter_map(|(name, data)| Some((name, data?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_of_any_size_round_trip() {
        for len in [0, 1, 126, 127, 128, 16_383, 16_384, 70_000] {
            let (part, mut bytes) = (vec![b'x'; len], Vec::new());
            put_record(&mut bytes, &part, Some(&part));
            assert_eq!(bytes.len(), record_len(&part, &part));
            put_record(&mut bytes, &part, None);
            assert_eq!(parse_records(&bytes), Ok(vec![(&part[..], Some(&part[..])), (&part[..], None)]));
        }
    }
}
