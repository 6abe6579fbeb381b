//! Checks a PostgreSQL's durability settings before it is measured.

use anyhow::Context;
use tercet_harness::sql::connect;

const QUERY: &str = "SELECT name, setting FROM pg_settings
    WHERE name IN ('fsync', 'full_page_writes', 'synchronous_commit')";

/// Asks a running server.
pub(super) async fn check_postgres(name: &str, config: &tokio_postgres::Config) -> anyhow::Result<()> {
    let client = connect(config).await.with_context(|| format!("asking {name} whether it is durable"))?;
    let rows = client.query(QUERY, &[]).await?;
    let settings: Vec<(String, String)> = rows.iter().map(|row| (row.get(0), row.get(1))).collect();
    judge(&settings).map_err(|why| refusal(name, &why))
}

/// The error for a server that is not durable enough to be measured.
pub(super) fn refusal(server: &str, why: &str) -> anyhow::Error {
    anyhow::anyhow!("{server} is not durable, so the run is refused: {why}")
}

/// The error says which setting is off.
fn judge(settings: &[(String, String)]) -> Result<(), String> {
    let of = |name: &str| settings.iter().find(|(it, _)| it == name).map(|(_, value)| value.as_str());
    // `local` and `remote_write` are weaker than the durability required here.
    for (name, allowed) in [
        ("fsync", &["on"][..]),
        ("full_page_writes", &["on"]),
        ("synchronous_commit", &["on", "remote_apply"]),
    ] {
        match of(name) {
            Some(value) if allowed.contains(&value) => {}
            value => return Err(format!("{name} is {}", value.unwrap_or("unknown"))),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judged(change: (&str, &str)) -> Result<(), String> {
        let mut settings = vec![
            ("fsync".to_owned(), "on".to_owned()),
            ("full_page_writes".to_owned(), "on".to_owned()),
            ("synchronous_commit".to_owned(), "on".to_owned()),
        ];
        settings.iter_mut().filter(|(name, _)| name == change.0).for_each(|it| it.1 = change.1.to_owned());
        judge(&settings)
    }

    #[test]
    fn every_weaker_setting_is_refused_by_name() {
        assert_eq!(judged(("", "")), Ok(()));
        assert_eq!(judged(("synchronous_commit", "remote_apply")), Ok(()));
        for (name, value) in [
            ("fsync", "off"),
            ("full_page_writes", "off"),
            ("synchronous_commit", "off"),
            ("synchronous_commit", "local"),
            ("synchronous_commit", "remote_write"),
        ] {
            assert_eq!(judged((name, value)), Err(format!("{name} is {value}")));
        }
        assert_eq!(judge(&[]), Err("fsync is unknown".to_owned()));
    }
}
