//! The properties of commands that Tercet acts on, and for which COMMAND INFO has no flag.

/// A property that makes the dispatcher or a gateway treat a command differently from an ordinary one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Property {
    /// The command reads every key, so its user needs the permission to read all keys.
    ReadsAllKeys,
    /// The command may read and write any key, so its user needs both permissions on all keys.
    ChangesAllKeys,
    /// The command has SORT's options BY and GET. A call whose patterns look other keys up needs the
    /// permission to read all keys.
    ReadsKeysByPattern,

    /// The command sends a message to the channel in its first argument, which its user must be allowed.
    Publishes,
    /// The command subscribes to the channels in its arguments, which its user must be allowed.
    Subscribes,
    /// The command subscribes to the patterns in its arguments, which its user must be allowed.
    SubscribesToPatterns,
    /// The command ends subscriptions, which needs no permission for their channels.
    Unsubscribes,

    /// The command runs Lua code that its first argument gives or names. The number of keys and the keys follow.
    Runs(CodeSource),
    /// The command shows the stored functions, so the frontend's copy of them must be current.
    ShowsFunctions,

    /// The command grants lasting access or changes it, so the stored users are checked after it arrives.
    GrantsAccess,
    /// The command is answered even if an outage keeps the frontend from checking the stored users.
    ToleratesStaleUsers,
    /// The command shows and changes nothing that needs protection, so it waits for no check of the stored users.
    NeedsNoUserCheck,
    /// The command is answered even if a starting frontend cannot load the stored users.
    Diagnostic,
    /// Health checks send the command, so a starting frontend waits only briefly for the stored users.
    Probe,
    /// The command's arguments may hold passwords, which MONITOR and the slow log must hide.
    Secrets {
        /// The keywords that precede a secret among the command's arguments. They match regardless of case.
        after: &'static [&'static str],
        /// The number of words that are hidden after each keyword in `after`.
        count: usize,
    },

    /// The command runs at once after MULTI, instead of being queued for EXEC.
    NeverQueued,
    /// A RESP2 client may send the command while it has subscriptions. Commands that begin or end
    /// subscriptions are always allowed then.
    AllowedWhileSubscribed,
    /// The command may write to a cluster that follows another one, and is otherwise read-only.
    AllowedOnFollower,
    /// A separate port for Sentinel clients offers the command.
    OnSentinelPort,
    /// The port for data does not offer the command if Sentinel clients have a separate port.
    NotOnDataPort,
    /// CLIENT PAUSE WRITE holds the command up, although it lacks the flag `write`.
    PausedWithWrites,
    /// The command has an effect although it lacks the flag `write`, so it must not run again after its reply
    /// was lost.
    NotRepeatable,
    /// The command has the flag `blocking`, but blocks only if an option asks for it.
    BlocksOnRequest,
    /// The command waits for replicas, so its duration says nothing about the server's speed.
    WaitsForReplicas,
    /// The command has subcommands only in Tercet. As in Redis, an ACL rule may name any first argument of it.
    OwnSubcommands,
}

/// The way a command's first argument identifies the Lua code to run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CodeSource {
    /// The argument is the text of a script.
    Text,
    /// The argument is the SHA-1 of a stored script.
    Sha,
    /// The argument is the name of a stored function.
    Function,
}
