//! Vacuums the tables that change fast, within seconds. Autovacuum comes by once a minute, and by then the
//! redo log or a rewritten large value may have left a gigabyte behind. Waking it more often would be most
//! of what an idle server does.
//!
//! A vacuum cannot be cut into steps. So each table is one step, and the job's window at its start decides how long
//! PostgreSQL pauses between pages.

use std::mem::DropGuard;
use std::time::Duration;

use tercet_scheduler::{Backlog, Job};

use super::super::StoreError;
use super::super::allowance::Allowance;
use super::Session;
use super::client::Client;
use super::connect::within;
use super::monitor::SNAPSHOTS;
use super::read::query;

/// The time limit for a statement that takes time in proportion to the data.
pub(super) const BULK_TIMEOUT: Duration = Duration::from_secs(24 * 3_600);
const SNAPSHOT_POLL: Duration = Duration::from_millis(500);
/// The window from which a vacuum runs at full speed. Even then it pauses for about half of the time.
const FULL_SPEED_WINDOW: f64 = 0.5;
/// The duration of a round of vacuums from which the next one is urgent, because garbage piles up meanwhile. The urgency
/// reaches 1 at three times this.
const SLOW_ROUND: Duration = Duration::from_secs(10);

/// The query for the tables that are due for a vacuum. New rows count as well as dead ones, since a vacuum after the
/// next checkpoint would have to log each of their pages again. Tables with large indexes take long and change slowly
/// for their size, so they are left to autovacuum.
const DUE: &str = "SELECT c.oid::regclass::text FROM pg_class AS c \
     WHERE c.oid = ANY ('{tercet.redo, tercet.journal, tercet.entry, tercet.piece, tercet.key_count_change}'::regclass[]) \
       AND EXISTS (SELECT FROM unnest(ARRAY[c.oid, c.reltoastrelid]) AS t (id) \
         WHERE 4 * pg_stat_get_dead_tuples(id) + pg_stat_get_ins_since_vacuum(id) > 4000 + pg_stat_get_live_tuples(id) / 4 \
           AND pg_indexes_size(c.oid) < 64 << 20)";

/// Vacuums the tables that are due. `last_round` is the time that the previous call took.
pub(super) async fn vacuum(session: &Session, last_round: Duration) -> Result<(), StoreError> {
    // Beside an application's long transaction, each round would read all dead rows again, and free none.
    if session.target.is_sole && session.monitor.is_vacuum_futile() {
        return Ok(());
    }
    for table in query(session, DUE, &[]).await? {
        let _step = session.scheduler.next_step(Job::Vacuum, 0, || backlog_after(last_round)).await;
        let slowdown = slowdown_in(session.scheduler.window(Job::Vacuum));
        let _repair = session.writers.repair_turn().await;
        let client = session.writers.get().await?;
        if session.writers.is_scarce() {
            break;
        }
        let sql = format!("VACUUM (SKIP_LOCKED, PARALLEL 0) {}", table.get::<_, &str>(0));
        let statements = async {
            client.batch_execute(&pace(session, slowdown)).await?;
            stop_pausing_if_tight(session, &client).await?;
            client.batch_execute(&sql).await?;
            client.batch_execute(&pace(session, 1)).await
        };
        let outcome = within(session.timeout * slowdown, statements).await;
        if outcome.is_err() {
            // The connection must not go back to the pool with a longer time limit.
            drop(super::pool::Pooled::take(client));
            return outcome;
        }
    }
    Ok(())
}

fn backlog_after(last_round: Duration) -> Backlog {
    Backlog::urgent(((last_round.div_duration_f64(SLOW_ROUND) - 1.0) / 2.0).clamp(0.0, 1.0))
}

/// Returns the factor by which a vacuum's pauses are lengthened in this window.
fn slowdown_in(window: Option<f64>) -> u32 {
    window.map_or(1, |window| (FULL_SPEED_WINDOW / window).round().max(1.0) as u32)
}

/// Returns the statements that lengthen a connection's pauses in vacuums, and its time limit with them. A factor of 1
/// gives a writer's usual settings.
fn pace(session: &Session, slowdown: u32) -> String {
    let limit_ms = (session.target.statement_timeout * slowdown).as_millis().min(i32::MAX as u128);
    format!("SET vacuum_cost_delay = {slowdown}; SET statement_timeout = {limit_ms}")
}

/// Lets a connection's vacuums run without pauses while the schema is near its limit, until it is [paced](pace) again.
/// That holds for routine vacuums too, since the one that makes room has to wait for them.
async fn stop_pausing_if_tight(session: &Session, client: &Client) -> Result<(), tokio_postgres::Error> {
    if session.monitor.read_allowance(Allowance::is_tight) == Some(true) {
        client.batch_execute("SET vacuum_cost_delay = 0").await?;
    }
    Ok(())
}

/// Waits until no snapshot can see the rows that have been deleted so far, since a vacuum would have to keep those.
pub(super) async fn await_older_snapshots(session: &Session) -> Result<(), StoreError> {
    let next = query(session, "SELECT pg_snapshot_xmax(pg_current_snapshot())::xid::text", &[]).await?;
    let next: Option<&str> = next.first().map(|row| row.get(0));
    let oldest = format!(
        "{SNAPSHOTS} SELECT who FROM snapshots WHERE age(xid) > age($1::text::xid) ORDER BY age(xid) DESC, who LIMIT 1"
    );
    loop {
        let found = query(session, &oldest, &[&next]).await?;
        session.monitor.see_awaited(found.first().map(|row| row.get(0)));
        if found.is_empty() {
            return Ok(());
        }
        tokio::time::sleep(SNAPSHOT_POLL).await;
    }
}

/// Runs `work` on a writing connection whose statements may take any time, and wait for a routine vacuum. The connection
/// stays open after a success, since the server may not grant another.
pub(super) async fn without_time_limit<T>(
    session: &Session,
    work: impl AsyncFnOnce(&Client) -> Result<T, StoreError>,
) -> Result<T, StoreError> {
    const LIFT: &str = "SET statement_timeout = 0; SET lock_timeout = 0";
    let _step = session.scheduler.step(Job::Vacuum).await;
    // If the work fails or is cancelled, the connection must not go back to the pool without its time limits.
    let client = DropGuard::new(session.writers.get().await?, |it| drop(super::pool::Pooled::take(it)));
    within(session.timeout, client.batch_execute(LIFT)).await?;
    within(session.timeout, stop_pausing_if_tight(session, &client)).await?;
    let result = work(&client).await?;
    let limit_ms = session.target.statement_timeout.as_millis().min(i32::MAX as u128);
    let restore = format!("{}; SET lock_timeout = {limit_ms}", pace(session, 1));
    within(session.timeout, client.batch_execute(&restore)).await?;
    drop(DropGuard::dismiss(client));
    Ok(result)
}

/// Makes the room of all deleted data reusable, on a connection [without a time limit](without_time_limit). No window
/// slows it down, since writers wait for the room, or soon will.
pub(super) async fn vacuum_all(session: &Session, client: &Client) -> Result<(), StoreError> {
    let sql = match session.target.bytes_max {
        None => "VACUUM (PARALLEL 0) tercet.entry, tercet.piece, tercet.redo",
        // Under a limit the logs' files have to shrink, which their settings otherwise prevent. PostgreSQL would skip
        // the indexes if few pages have dead rows, and could then not cut those pages off.
        Some(_) => {
            "VACUUM (PARALLEL 0, TRUNCATE ON, INDEX_CLEANUP ON) \
             tercet.entry, tercet.piece, tercet.redo, tercet.journal, tercet.key_count, tercet.key_count_change"
        }
    };
    within(BULK_TIMEOUT, client.batch_execute(sql)).await
}

#[cfg(test)]
mod tests {
    use tercet_scheduler::Scheduler;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_vacuum_is_slowed_only_while_clients_are_late_and_it_keeps_up() {
        assert_eq!(slowdown_in(None), 1);
        for (share, seconds, slowdown) in [(16.0, 0, 1), (1.0, 0, 1), (0.5, 0, 2), (0.0, 10, 4), (0.0, 16, 1)]
        {
            let scheduler = Scheduler::default();
            scheduler.follow(share);
            scheduler.report(Job::Vacuum, 0, backlog_after(Duration::from_secs(seconds)));
            assert_eq!(slowdown_in(scheduler.window(Job::Vacuum)), slowdown, "{share}, {seconds}");
        }
    }
}
