//! The plan that a seed with further sites draws: its story, the sites' sizes, and the faults that hit them.

use std::ops::Range;

use clap::ValueEnum;

use super::faults::{STRAY_IMPORTERS_MAX, SiteFault};
use crate::faults::Fault;
use crate::os::random::{chance, pick};
use crate::scenario::Choices;

/// The share of all seeds that have the story [`Story::Follow`]. It is small because such a seed runs two clusters.
const FOLLOW_SHARE: f64 = 0.06;
/// The share of the remaining seeds that have a drill. It is small because such a seed runs two or three clusters.
const DRILL_SHARE: f64 = 0.06;

/// What happens to the sites. All stories but the first are *drills*, which have their own client and faults in the
/// place of the usual ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Story {
    /// A second site follows the cluster amid its usual clients and faults
    Follow,
    /// The importer is away for some seconds, while keys are written and renewed
    AbsentImporter,
    /// A planned switch there and back
    Switch,
    /// After a promotion by force, a demoted site has writes that the other one lacks
    ForcedPromotion,
    /// Two second sites both want promotion
    RivalSites,
    /// The source returns from older disks
    RestoredSource,
    /// The source returns with empty disks
    EmptiedSource,
    /// An importer is pointed at a cluster that the site has never met
    ForeignSource,
    /// One of two second sites is away at the demotion, and is promoted
    AbsentHeir,
    /// The site's disks are full, and the operator does what the importer advises
    FullSite,
    /// The site's settings allow less than its source's, and the operator does what the importer advises
    LowLimits,
}

impl Story {
    pub(crate) fn is_drill(self) -> bool {
        self != Self::Follow
    }
}

#[derive(Debug)]
pub(crate) struct Plan {
    pub(super) story: Story,
    pub(super) faults: Vec<SiteFault>,
    /// The most keys in one page of a site's first copy. Small pages make the copy take longer.
    pub(crate) copy_page_keys: usize,
    /// How many frontends and how many workers each further site has.
    sizes: Vec<(usize, usize)>,
}

impl Plan {
    /// Draws the plan for a seed's further sites, or returns `None` if it gets none. If the command line names the
    /// faults, the sites get no faults of their own, and no drill is drawn.
    pub(crate) fn draw(choices: &Choices) -> Option<Self> {
        let draws_faults = choices.faults.is_none();
        let story = match choices.story {
            Some(story) => story,
            None if chance(FOLLOW_SHARE) => Story::Follow,
            None if draws_faults && chance(DRILL_SHARE) => pick(&Story::value_variants()[1..]),
            None => return None,
        };
        let (mut faults, share) = (SiteFault::ALL.to_vec(), pick(&[0.2, 0.4, 0.6]));
        faults.retain(|fault| draws_faults && fault.suits(story) && chance(share));
        let further_sites =
            if matches!(story, Story::RivalSites | Story::ForeignSource | Story::AbsentHeir) { 2 } else { 1 };
        let frontends: &[usize] = if faults.contains(&SiteFault::Failover) { &[2] } else { &[1, 1, 2] };
        let workers = if faults.contains(&SiteFault::Drain) { 4 } else { 3 };
        let sizes = (0..further_sites).map(|_| (pick(frontends), workers)).collect();
        Some(Self { story, faults, copy_page_keys: pick(&[2, 4, 16, 1_024]), sizes })
    }

    /// Whether the first cluster may have `fault`, one of the usual faults, under this plan. A drill allows none, and
    /// no story allows a resharding, because a source needs a single shard.
    pub(crate) fn allows(&self, fault: Fault) -> bool {
        !self.story.is_drill() && fault != Fault::Resharding
    }

    /// Whether no fault hits a frontend or a worker of a further site.
    pub(crate) fn spares_sites(&self) -> bool {
        !self.faults.iter().any(|fault| fault.hits_site())
    }

    /// The machines of the further sites, which are numbered from `first` on.
    pub(crate) fn layouts(&self, first: usize) -> impl Iterator<Item = Layout> {
        self.sizes.iter().scan(first, |next, (frontends, workers)| {
            let frontends = *next..*next + frontends;
            *next = frontends.end + workers;
            Some(Layout { workers: frontends.end..*next, frontends })
        })
    }

    /// How many importers may run at once: one for each site, and those that faults start.
    pub(crate) fn importers(&self) -> usize {
        1 + self.sizes.len() + STRAY_IMPORTERS_MAX
    }

    /// How many machines the further sites and the importers have.
    pub(crate) fn machines(&self) -> usize {
        self.sizes.iter().map(|(frontends, workers)| frontends + workers).sum::<usize>() + self.importers()
    }
}

/// The machines of one site. The workers come right after the frontends.
#[derive(Clone)]
pub(crate) struct Layout {
    pub(crate) frontends: Range<usize>,
    pub(crate) workers: Range<usize>,
}

impl Layout {
    pub(crate) fn parts(&self) -> Range<usize> {
        self.frontends.start..self.workers.end
    }

    /// Returns the name of `machine`, which belongs to the further site with the number `site`, such as `b-f1` or
    /// `c-w3`.
    pub(crate) fn name(&self, site: usize, machine: usize) -> String {
        let (kind, machines) =
            if machine < self.workers.start { ('f', &self.frontends) } else { ('w', &self.workers) };
        format!("{}-{kind}{}", letter(site), machine - machines.start + 1)
    }
}

/// Returns the letter that names the site with this number: `a` for site 0, `b` for site 1, and so on.
pub(super) fn letter(site: usize) -> char {
    char::from(b'a' + site as u8)
}
