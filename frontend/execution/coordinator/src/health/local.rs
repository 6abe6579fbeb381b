//! The remedies for the parts of a local cluster, which `tercet up` runs and `tercet node` controls, and those for
//! `tercet serve`.

use tercet_monitoring::symptom::Name;

use super::Condition;
use crate::status::ClusterStatus;

/// The place of a command's own words in a template, such as `/opt/tercet <words> --data-dir /data`.
pub const WORDS: &str = "<words>";

/// The commands in conditions that act on the cluster which `--data-dir` selects.
const SELECTING: [&str; 8] = ["drain", "jobs", "logs", "node", "promote", "recover", "scrub", "status"];

/// Replaces the remedies that do not apply to a local cluster, or to one database. Only a local cluster has a
/// `template`, in whose form all commands are then written.
pub(super) fn advise(status: &mut ClusterStatus, template: Option<&str>) {
    let ClusterStatus { one_database, workers, conditions, .. } = status;
    for condition in conditions.iter_mut().flatten() {
        let Some(name) = Name::parse(&condition.name) else { continue };
        let worker = workers.iter().find(|worker| worker.id.as_str() == condition.part);
        let is_database_down = worker.is_some_and(|worker| worker.database_commits == Some(false));
        let on_one = remedy_on_one_database(name, template.is_some()).filter(|_| *one_database);
        let local = template.and_then(|_| local_remedy(name, &condition.part, is_database_down));
        if let Some(remedy) = on_one.map(str::to_owned).or(local) {
            condition.remedy = remedy;
        }
        if let Some(template) = template {
            let Condition { cause, remedy, .. } = condition;
            (*cause, *remedy) = (completed(cause, template), completed(remedy, template));
        }
    }
}

/// Writes the commands between backticks in the form of `template`. Without its options, they would act on the cluster
/// in the default directory, which may be another one.
fn completed(text: &str, template: &str) -> String {
    let complete = |(at, part): (usize, &str)| match part.strip_prefix("tercet ").filter(|_| at % 2 == 1) {
        Some(words) if words.split(' ').next().is_some_and(|first| SELECTING.contains(&first)) => {
            template.replacen(WORDS, words, 1)
        }
        _ => part.to_owned(),
    };
    Vec::from_iter(text.split('`').enumerate().map(complete)).join("`")
}

fn remedy_on_one_database(name: Name, is_local: bool) -> Option<&'static str> {
    Some(match name {
        Name::NotServing
        | Name::QuorumLost
        | Name::WriteQuorumLost
        | Name::UnderReplicated
        | Name::MemberDown
        | Name::WorkerGone
        | Name::WorkerUnreachable
        | Name::WorkerNotVoting
        | Name::FrontendCutOff
        | Name::DatabaseFailing => match is_local {
            true => "look for a stopped part in `tercet node list`, and read `tercet logs`",
            false => "read the logs of `tercet serve` and of its PostgreSQL",
        },
        Name::TableLocked => "wait for that session, or end it",
        Name::DiskFilling | Name::DiskNearlyFull | Name::GrowthRefused => {
            "delete keys, end long transactions in the database, or raise `database-bytes-max`"
        }
        Name::DamageUnrepaired | Name::DamageBlocksKeys => {
            "SET or DEL the damaged keys and run `tercet scrub`, or restore the database from a backup"
        }
        _ => return None,
    })
}

fn local_remedy(name: Name, id: &str, is_database_down: bool) -> Option<String> {
    let part =
        if is_database_down || name == Name::DatabaseFailing { format!("{id}-db") } else { id.to_owned() };
    Some(match name {
        // Calls to a killed worker fail before its heartbeats are missed.
        Name::MemberDown | Name::WorkerUnreachable | Name::DatabaseFailing => {
            format!("if it is stopped, run `tercet node start {part}`; otherwise read `tercet logs {part}`")
        }
        Name::WorkerGone => {
            format!("run `tercet node start {part}`; if it is gone for good, run `tercet node remove {id}`")
        }
        Name::WorkerNotVoting => {
            format!("keep all other workers running; if it lasts, read `tercet logs {id}`")
        }
        // Workers know a frontend only by its address.
        Name::FrontendDown => "find its ID in `tercet node list`, and run `tercet node start ID`".to_owned(),
        Name::FrontendCutOff => {
            "find the stopped workers in `tercet node list`, and run `tercet node start ID` for each"
                .to_owned()
        }
        Name::ArchiveBehind => "read `tercet logs`; clients are not affected".to_owned(),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use tercet_monitoring::symptom::Symptom;

    use super::*;

    const TEMPLATE: &str = "/opt/tercet <words> --data-dir '/my data'";

    fn condition(name: Name, one_database: bool, template: Option<&str>) -> Condition {
        let symptoms = vec![Symptom::new(name, "`tercet recover` is the way out").of("w2")];
        let status = ClusterStatus { one_database, symptoms, ..Default::default() }.judged_with(template);
        status.conditions().iter().find(|it| it.is(name) && it.part == "w2").unwrap().clone()
    }

    #[test]
    fn only_a_local_cluster_is_told_to_use_node_start() {
        for (name, part) in [
            (Name::MemberDown, "w2"),
            (Name::WorkerUnreachable, "w2"),
            (Name::WorkerGone, "w2"),
            (Name::DatabaseFailing, "w2-db"),
            (Name::FrontendDown, "ID"),
        ] {
            let remedy = condition(name, false, Some(TEMPLATE)).remedy;
            assert!(
                remedy.contains(&format!("`/opt/tercet node start {part} --data-dir '/my data'`")),
                "{remedy}"
            );
            assert!(!condition(name, false, None).remedy.contains("node start"), "{name:?}");
        }
    }

    #[test]
    fn all_advice_for_a_local_cluster_can_be_followed_there() {
        for (name, one_database) in Name::ALL.iter().flat_map(|name| [(*name, false), (*name, true)]) {
            let Condition { cause, remedy, .. } = condition(name, one_database, Some(TEMPLATE));
            assert_eq!(cause, "`/opt/tercet recover --data-dir '/my data'` is the way out");
            // Certificates belong to no data directory, and an import runs at the other site.
            let others = remedy.replace("`tercet certs", "").replace("`tercet import", "");
            // This is a schema, and no command.
            let others = others.replace("`tercet_outbox.", "");
            assert!(!others.contains("`tercet") && !others.contains("`advertise`"), "{name:?}: {remedy}");
        }
    }
}
