//! Compares two sites by their exports, which the stream between them has no part in.

use anyhow::{bail, ensure};
use redis::cmd;
use tercet_harness::wait;

use super::{POLL, TIMEOUT, ask};
use crate::cluster::Cluster;

/// The last key that is written. A site that has it has all others.
const END_KEY: &str = "end";

/// Returns how many keys the sites have, and fails unless these are equal once the second has caught up with the first.
/// The writers must have ended.
pub(super) async fn compare(first: &Cluster, second: &Cluster) -> anyhow::Result<usize> {
    ask::<()>(first.up.resp(), cmd("SET").arg(END_KEY).arg(1)).await?;
    let has_caught_up = async || {
        ensure!(
            ask::<bool>(second.up.resp(), cmd("EXISTS").arg(END_KEY)).await?,
            "the last write is missing"
        );
        Ok(())
    };
    wait::until(TIMEOUT, POLL, has_caught_up).await?;
    let (first, second) = tokio::try_join!(export(first), export(second))?;
    compare_exports(&first, &second)
}

async fn export(site: &Cluster) -> anyhow::Result<String> {
    site.up.tercet(&["export", "-"]).await
}

fn sorted_lines(export: &str) -> Vec<&str> {
    let mut lines = Vec::from_iter(export.lines());
    lines.sort_unstable();
    lines
}

fn compare_exports(first: &str, second: &str) -> anyhow::Result<usize> {
    let (first, second) = (sorted_lines(first), sorted_lines(second));
    if let Some((one, other)) = first.iter().zip(&second).find(|(one, other)| one != other) {
        bail!("the first site has {one:.300} where the second has {other:.300}");
    }
    ensure!(first.len() == second.len(), "the sites have {} and {} keys", first.len(), second.len());
    Ok(first.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exports_are_equal_in_any_order_but_not_with_a_changed_or_missing_key() {
        assert_eq!(compare_exports("a\nb\n", "b\na\n").unwrap(), 2);
        for other in ["a\nc\n", "a\n", "a\nb\nc\n"] {
            assert!(compare_exports("a\nb\n", other).is_err(), "{other}");
        }
    }
}
