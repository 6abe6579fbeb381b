/* Rules that `run` breaks one at a time. A name that is also in common/src/mutants.rs means the same there. */

#define answer_before_log         1   /* a write is acknowledged before its batch is durable */
#define apply_before_log          2   /* a step is put before it is durable */
#define batch_past_gap            3   /* a batch counts although an earlier one is not stored */
#define edit_unsealed             4   /* edits are logged against a version of an earlier term */
#define exit_ballot_ignored       5   /* edits are replayed on the put of an announced exit */
#define exit_marker_ignored       6   /* void steps are replayed */
#define log_not_replayed          7   /* recovery drops the steps */
#define log_unsealed              8   /* batches of earlier tenures count behind the seal */
#define lost_attachment_as_whole  9   /* a deleted holder overrules the ballot of an exit marker */
#define read_past_pin            10   /* a key that the log names is read from its replicas */
#define read_uncommitted         11   /* a read shows a write that is not durable */
#define recovered_as_sealed      12   /* a recovered key whose steps are void is not put again */
#define replay_in_parts          13   /* a whole value is put ahead of its edits */
#define trim_without_carry       14   /* steps are trimmed although they are not applied */
#define unpin_while_logged       15   /* a key that the log names is put directly */
#define void_not_carried         16   /* void steps are trimmed before their key is put again */

/* One of the above, or 0. It comes from the environment, so that one build serves all mutants. */
byte broken;

inline select_mutant() {
    c_code { now.broken = getenv("MUTANT") ? atoi(getenv("MUTANT")) : 0; }
}
