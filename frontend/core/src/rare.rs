//! Marks rare and delicate branches for the simulation, which aims faults at them, and fails if a
//! long run never reaches one. Without the `mutants` feature a mark compiles to nothing.

use std::cell::RefCell;

use tercet_common::mutants;

macro_rules! branches {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum Branch {
            $($(#[$doc])* $name,)*
        }

        impl Branch {
            pub const ALL: &'static [Self] = &[$(Self::$name),*];
        }
    };
}

branches! {
    /// A base shows the fate of a refused put: it arrived, was overwritten, or may be collected.
    PutFound,
    PutOverwritten,
    PutBelowGcThreshold,
    PutCutOffByEpoch,
    /// A version that only a minority holds becomes the base.
    MinorityBase,
    /// A transaction gives a key back to one of a lower rank.
    LockGivenBack,
    /// A transaction begins again, because waiting for more keys could deadlock.
    DeadlockAvoided,
    EditLogged,
    /// A base of an earlier term is put again before edits are logged against it.
    BaseSealed,
    /// A transaction is put straight to its key.
    DirectCommit,
    ReadProvenWithoutLog,
    BatchFailed,
    StepsPut,
    StepsCarried,
    LogTrimmed,
    /// Recovery finds a batch that an earlier recovery has sealed off.
    BatchBehindGap,
    LogTakenOver,
    RecoveredTwoSegments,
    RecoveredCarriedStep,
    RecoveredPart,
    RecoveredRoot,
    RecoveredHolder,
    /// Recovered steps are put to their key.
    StepsReplayed,
    /// Recovery finds an exit marker.
    ExitVoidsAllSteps,
    ExitOnlyAnnounced,
    /// A flush swaps a database for a spare, and later the emptied database becomes one.
    DatabaseRetired,
    SpareFreed,
    /// The numbering is read again after an uncertain flush or swap.
    LayoutUncertain,
    /// A blocked client is served inside a transaction.
    WaiterServed,
}

thread_local! {
    static REACHED: RefCell<Option<Vec<Branch>>> = const { RefCell::new(None) };
}

impl Branch {
    #[inline]
    pub fn reached(self) {
        self.reached_if(true);
    }

    #[inline]
    pub fn reached_if(self, condition: bool) {
        if mutants::ARE_BUILT && condition {
            REACHED.with_borrow_mut(|reached| reached.iter_mut().for_each(|all| all.push(self)));
        }
    }
}

/// The branches that this thread has reached since the last call. The first call starts recording.
pub fn take_reached() -> Vec<Branch> {
    REACHED.replace(Some(Vec::new())).unwrap_or_default()
}
