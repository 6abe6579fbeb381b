//! Injects faults into the sites and their importers. None of these faults may cause a site to take a new copy.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::time::sleep;

use super::Sites;
use super::importer::Importer;
use super::plan::Story;
use super::site::Site;
use crate::faults::{Fault, order_at};
use crate::os::random::{chance, millis, pick, within};
use crate::trace::note;
use crate::world::Action;

/// The most stray importers that may run at once. A *stray* importer is one that a fault starts, beside those of the
/// story.
pub(super) const STRAY_IMPORTERS_MAX: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SiteFault {
    /// A frontend or a worker crashes, gets SIGTERM, is paused, or is cut off from the rest of its site.
    Outage,
    /// All parts of a site stop at once, and start again.
    Restart,
    Failover,
    /// A worker's drain is ordered and cancelled a little later, which makes two ring changes.
    Drain,
    /// An importer is cut off from a site, or its connections are reset, or both.
    LineBreak,
    /// An importer crashes, or is paused.
    ImporterOutage,
    /// A further importer runs for a while.
    SecondImporter,
    /// An importer runs for a while in the direction opposite to the true one.
    SwappedAddresses,
}

/// A machine's index, with the actions that a fault applies to it when the fault begins and when it ends.
type Change = (usize, Action, Action);

impl SiteFault {
    pub(super) const ALL: [Self; 8] = [
        Self::Outage,
        Self::Restart,
        Self::Failover,
        Self::Drain,
        Self::LineBreak,
        Self::ImporterOutage,
        Self::SecondImporter,
        Self::SwappedAddresses,
    ];

    /// Whether this fault may be injected in `story`. Stray importers are left out where a source is emptied, because
    /// an emptied cluster would rightly follow whichever source such an importer brings it. A drain needs a
    /// fourth worker, and the disks of a full site are sized for three.
    pub(super) fn suits(self, story: Story) -> bool {
        match self {
            Self::SecondImporter | Self::SwappedAddresses => story != Story::EmptiedSource,
            Self::Drain => story != Story::FullSite,
            _ => true,
        }
    }

    pub(super) fn hits_site(self) -> bool {
        matches!(self, Self::Outage | Self::Restart | Self::Failover | Self::Drain)
    }

    /// Injects this fault once, at a random site or importer. Outside of drills, the first site's frontends and workers
    /// are spared, because they get the usual faults.
    pub(super) async fn happen(self, sites: &Arc<Sites>) {
        let site = pick(&sites.all[usize::from(!sites.story().is_drill())..]);
        let importers = Vec::from_iter(sites.importers.lock().clone());
        match self {
            Self::Outage => self.last(sites, outage(&site)).await,
            Self::Restart => {
                let stop = if chance(0.4) { Action::Terminate } else { Action::Kill };
                self.last(
                    sites,
                    site.layout.parts().map(|part| (part, stop.clone(), Action::Start)).collect(),
                )
                .await;
            }
            Self::Failover => order_at(site.any_frontend(), "POST", "/admin/failover").await,
            Self::Drain => {
                let worker = sites.run.scenario.name(within(site.layout.workers.clone()));
                let path = format!("/admin/workers/{worker}/drain");
                order_at(site.any_frontend(), "POST", &path).await;
                sleep(millis(10.0, 2_000.0)).await;
                order_at(site.any_frontend(), "DELETE", &path).await;
            }
            Self::LineBreak | Self::ImporterOutage if importers.is_empty() => {}
            Self::LineBreak => {
                let other_end = pick(&sites.all);
                self.last(sites, line_break(pick(&importers).0, &other_end)).await;
            }
            Self::ImporterOutage if chance(0.3) => {
                self.last(sites, vec![(pick(&importers).0, Action::Pause, Action::Resume)]).await;
            }
            Self::ImporterOutage => {
                let ((machine, crash), length) = (pick(&importers), Fault::Crash.draw_length());
                note!("FAULT {self:?} crashes {}, for {length:.3?}", sites.run.scenario.name(machine));
                _ = crash.send(length);
                sleep(length).await;
            }
            Self::SecondImporter | Self::SwappedAddresses => self.run_stray_importer(sites).await,
        }
    }

    /// Applies each change's first action to its machine, waits for the random length of the fault, and then applies
    /// the actions that end it.
    async fn last(self, sites: &Sites, changes: Vec<Change>) {
        let (run, victims) = (&sites.run, BTreeSet::from_iter(changes.iter().map(|(machine, ..)| *machine)));
        let _exposed = run.shelters.expose(&victims).await;
        let (length, names) =
            (Fault::Crash.draw_length(), || Vec::from_iter(victims.iter().map(|it| run.scenario.name(*it))));
        note!("FAULT {self:?} of {:?} begins, for {length:.3?}", names());
        changes.iter().for_each(|(machine, begin, _)| run.act(*machine, begin.clone()));
        sleep(length).await;
        note!("FAULT {self:?} of {:?} ends", names());
        run.announce();
        changes.into_iter().for_each(|(machine, _, end)| run.act(machine, end));
    }

    /// Runs an additional importer for a while, in the true direction or, for `SwappedAddresses`, in the opposite one.
    /// Until a site follows, there is no wrong direction, so only `SecondImporter` starts one.
    async fn run_stray_importer(self, sites: &Arc<Sites>) {
        let direction = sites.direction.lock().clone();
        let [source, target] = match (self, direction) {
            (Self::SwappedAddresses, None) => return,
            (Self::SwappedAddresses, Some([source, target])) => [target, source],
            (_, direction) => direction.unwrap_or_else(|| [sites.all[0].clone(), sites.all[1].clone()]),
        };
        let Ok(_permit) = sites.strays.try_acquire() else { return };
        note!("FAULT {self:?} begins");
        let _importer = Importer::start(sites, &source, &target);
        sleep(millis(100.0, 4_000.0)).await;
    }
}

fn cut(one: usize, other: usize) -> [Change; 2] {
    [(one, other), (other, one)].map(|(from, to)| (from, Action::CutWireTo(to), Action::MendWireTo(to)))
}

fn outage(site: &Site) -> Vec<Change> {
    let part = if chance(0.7) { site.any_frontend() } else { within(site.layout.workers.clone()) };
    match within(0..5) {
        0 | 1 => vec![(part, Action::Kill, Action::Start)],
        2 => vec![(part, Action::Terminate, Action::Start)],
        3 => vec![(part, Action::Pause, Action::Resume)],
        _ => site.layout.parts().filter(|other| *other != part).flat_map(|other| cut(part, other)).collect(),
    }
}

fn line_break(importer: usize, site: &Site) -> Vec<Change> {
    let cuts = site.layout.frontends.clone().flat_map(|frontend| cut(importer, frontend));
    let resets = (importer, Action::ResetConnections, Action::ResetConnections);
    match within(0..3) {
        0 => cuts.collect(),
        1 => cuts.chain([resets]).collect(),
        _ => vec![resets],
    }
}
