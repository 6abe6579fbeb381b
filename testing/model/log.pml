/* The transaction log (docs/protocol/transactions.md#transactions, frontend/core/src/transactions), for one key.
 *
 * Frontends follow each other, and each may crash between any two actions of the loop at the end.
 * No action has to happen, which covers partitions without a quorum. Each write has a batch of its
 * own, so its number also serves as its position in the log.
 *
 * `run` sets the scope:
 *   WRITES       writes by clients
 *   TENURES      frontends; the last one only recovers and reads
 *   CHECKPOINTS  segments that end
 *   OLD_TENURES  the first frontends, which are of commit df67244 and write exit markers
 *   EXITS        exits that these begin
 */

/* Scratch variables. They are zero between actions. */
byte i, nth, value, found;
bool succeeded;

#include "mutants.pml"
#include "register.pml"
#include "clients.pml"

/* ---- Stored state (record.rs) ---- */

/* Ballots are compared only with those of exit markers, so the number of exits begun stands for one. */
byte exits;
#define ROW(value)    (exits << 8 | (value))
#define BALLOT(row)   ((row) >> 8)
#define VALUE_OF(row) ((row) & 255)
Register key;

/* Segments take turns in two rows of slots. A segment holds writes, carry-overs and its last batch. */
#define ROW_LEN             (WRITES + TENURES)
#define FIRST_SLOT(segment) ((segment) * ROW_LEN)
#define SEGMENT(slot)       ((slot) / ROW_LEN)
#define AT(slot)            slots[(slot) % (2 * ROW_LEN)]
#define NEXT(slot, batch)   (ENDS_SEGMENT(batch) -> FIRST_SLOT(SEGMENT(slot) + 1) : (slot) + 1)
Register slots[2 * ROW_LEN];

/* Batches and heads name a tenure and a segment: the batch's own, or the log's first. */
#define TENURE_OF(record)  ((record) >> 11)
#define SEGMENT_OF(record) ((record) >> 8 & 7)

#define BATCH(segment, ends, steps) (tenure << 11 | (segment) << 8 | (ends) << 7 | (steps))
#define ENDS_SEGMENT(batch)         ((batch) >> 7 & 1)
#define STEPS(batch)                ((batch) & 31)

#define HEAD(segment, own_from) (tenure << 11 | (segment) << 8 | (own_from))
#define OWN_FROM(head)          ((head) & 255)
Register head;

/* Steps up to `applied` are void. So are those up to `applying`, if the key has reached the ballot. */
#define MARKER(applied, applying) (((applying) != 0) * exits << 8 | (applying) << 4 | (applied))
#define APPLIED(marker)           ((marker) & 15)
#define APPLYING(marker)          ((marker) >> 4 & 15)
Register marker;

/* Any whole value may lie with a holder. Those of these writes may be gone although the log names them. */
byte deleted_holders;

/* ---- The frontend's memory ---- */

byte tenure = 1;
#define IS_LAST (tenure == TENURES)
#define IS_OLD  (tenure <= OLD_TENURES)

/* An old frontend does not put a key whose steps are void, and puts a whole value ahead of its edits.
 * Beside an in-doubt write, either does damage that no successor can detect, so those cases are left out. */
#define SKIPS_PUT  (IS_OLD && key.in_doubt == NONE || broken == recovered_as_sealed)
#define SPLITS_PUT (IS_OLD && marker.in_doubt == NONE || broken == replay_in_parts)

#define IN_FLIGHT_MAX 3
chan in_flight = [IN_FLIGHT_MAX] of { byte, short };   /* slot and batch */
byte next_slot;
byte unlogged;              /* the writes whose batches are not durable */
#define CAN_APPEND   (len(in_flight) < IN_FLIGHT_MAX && !IS_LAST)
#define OPEN_SEGMENT SEGMENT(next_slot)

mtype:stage = { Idle, Applying, Trimming, Unpinning }
mtype:stage checkpoint = Idle;
byte awaited;               /* the number of batches in flight that the checkpoint waits for */
byte named_twice;           /* recovered steps that lie in both segments */

/* The key's entry (entry.rs). Only old frontends reach the last three states. */
mtype:state = { Ready, Recovered, Replaying, Announcing, Exiting, Confirming }
mtype:state state = Ready;
short version = NONE;       /* the latest value, if it is loaded */
byte steps;                 /* the logged writes that the replicas may lack */
byte closed_steps;          /* those of them that belong to the checkpoint's segment */
byte void_steps;            /* while Replaying: the steps that the marker voids */
short named_in = NONE;      /* the last segment that names the key, until it is trimmed */
bool is_of_this_term;       /* the chosen version was put in the present term */
byte unless_ballot;         /* while Replaying: a version at or above it has the edits; 0 if none */
byte exited;                /* the steps up to here have left the log */
short marker_until = NONE;  /* the marker is deleted once this segment is trimmed */

#define IS_NAMED      (named_in != NONE)
#define NEEDS_SEGMENT (state != Ready || closed_steps != 0)

/* ---- Puts of the key ---- */

/* An uncertain put ends the term. */
inline put(content) {
    if
    :: choose(key, ROW(content)); succeeded = true; printf("the put is chosen\n")
    :: send(key, ROW(content)); succeeded = false; printf("the put is uncertain\n")
    fi;
    is_of_this_term = succeeded
}

/* Get-for-write, for a put that follows. */
inline read_base() {
    if
    :: value = VALUE_OF(key.chosen); found = BALLOT(key.chosen)
    :: key.in_doubt != NONE ->
        value = VALUE_OF(key.in_doubt); found = BALLOT(key.in_doubt);
        printf("an in-doubt write of the key surfaces\n")
    fi
}

inline load() {
    if
    :: value = VALUE_OF(key.chosen); succeeded = true
    :: key.in_doubt != NONE -> read_base(); put(value)
    fi;
    if
    :: succeeded -> d_step { client_reads(value); version = value }
    :: else
    fi
}

/* ---- The log (log.rs) ---- */

inline append(ends, records) {
    in_flight ! next_slot, BATCH(OPEN_SEGMENT, ends, records);
    send(AT(next_slot), BATCH(OPEN_SEGMENT, ends, records));
    next_slot = (ends -> FIRST_SLOT(OPEN_SEGMENT + 1) : next_slot + 1)
}

/* Later batches may be stored already: a successor can find any batch that was sent. */
inline batch_written() {
    in_flight ? slot, batch;
    printf("the batch in slot %d is durable\n", slot);
    if
    :: broken == batch_past_gap && len(in_flight) > 0
    :: else -> choose(AT(slot), batch)
    fi;
    awaited = (awaited > 0 -> awaited - 1 : 0);
    for (nth : 1 .. WRITES) {
        if
        :: HAS(STEPS(batch) & unlogged, nth) -> unlogged = unlogged & ~ONLY(nth); acknowledge(nth)
        :: else
        fi
    }
}

/* ---- Commits (commit.rs) ---- */

#define CAN_EDIT  (version != NONE && EXISTS(version))
/* A Ready key that the log names has been put in this tenure, or has a whole value among its steps. */
#define IS_SEALED (IS_NAMED || is_of_this_term || broken == edit_unsealed)

inline execute(may_edit) {
    writes++;
    readable = readable | ONLY(writes);
    if
    :: may_edit -> result[writes] = EDITED(version, writes); printf("write %d edits\n", writes)
    :: result[writes] = WHOLE(writes); printf("write %d replaces\n", writes)
    :: result[writes] = TOMBSTONE(writes); printf("write %d deletes\n", writes)
    fi
}

inline commit_to_log() {
    execute(CAN_EDIT && IS_SEALED);
    printf("it is logged in slot %d\n", next_slot);
    version = result[writes];
    steps = steps | ONLY(writes);
    unlogged = unlogged | ONLY(writes);
    named_in = OPEN_SEGMENT;
    append(false, ONLY(writes));
    if
    :: broken == answer_before_log -> acknowledge(writes)
    :: broken == read_uncommitted -> client_reads(version)
    :: else
    fi
}

inline commit_directly() {
    execute(CAN_EDIT);
    version = NONE;
    put(result[writes]);
    if
    :: succeeded -> acknowledge(writes)
    :: else
    fi
}

/* A seal before an edit, or a rewrite by healing. */
inline put_again() {
    printf("the key is put again\n");
    version = NONE;
    read_base();
    put(value)
}

/* ---- Applying steps (steps.rs) ---- */

#define APPLICABLE (broken == apply_before_log -> steps : steps & ~unlogged)

inline drop_steps(last) {
    steps = steps & ~UP_TO(last);
    closed_steps = closed_steps & steps
}

/* Puts the result of any durable step, which covers every way of merging steps. */
inline apply() {
    do
    :: APPLICABLE & ~UP_TO(nth) -> nth++
    :: HAS(APPLICABLE, nth) -> break
    od;
    printf("the steps up to write %d are applied\n", nth);
    put(result[nth]);
    if
    :: succeeded -> drop_steps(nth)
    :: else
    fi;
    named_in = (broken == unpin_while_logged && steps == 0 -> NONE : named_in)
}

/* Sets `nth` to the last step that is a whole value or a deletion, or to 0. */
inline find_whole() {
    nth = 0;
    d_step {
        for (i : 1 .. WRITES) {
            nth = (HAS(steps, i) && !IS_EDIT(i) -> i : nth)
        }
        skip
    }
}

/* A recovered key becomes Ready by exactly one put, even if all its steps are void. */
inline replay() {
    printf("the recovered steps are replayed\n");
    find_whole();
    if
    :: nth != 0 -> value = result[nth]
    :: nth == 0 -> read_base()
    :: HAS(deleted_holders, nth) ->
        printf("the holder of write %d is gone\n", nth);
        read_base();
        found = (broken == lost_attachment_as_whole -> 0 : found)
    fi;
    if
    :: unless_ballot != 0 && found >= unless_ballot
    :: else ->
        for (i : nth + 1 .. WRITES) {
            value = (HAS(steps, i) -> EDITED(value, i) : value)
        }
    fi;
    put(value);
    if
    :: succeeded ->
        drop_steps(WRITES); void_steps = 0; unless_ballot = 0; state = Ready;
        marker_until = (marker_until == NONE || IS_OLD -> marker_until : OPEN_SEGMENT)
    :: else
    fi
}

/* ---- Checkpoints (checkpoint.rs) ---- */

inline begin_checkpoint() {
    checkpoint = Applying;
    closed_steps = steps;
    awaited = len(in_flight)
}

/* Void steps are carried too, so that a successor knows that the key has yet to be put. */
inline carry_over() {
    printf("the steps are carried over\n");
    append(false, (broken != trim_without_carry) * (steps | void_steps));
    closed_steps = 0;
    named_twice = named_twice & ~steps;
    named_in = OPEN_SEGMENT;
    marker_until = (marker_until == NONE -> NONE : OPEN_SEGMENT);
    awaited = len(in_flight)
}

#define TRIMMED_HEAD HEAD(OPEN_SEGMENT, OWN_FROM(head.chosen))

inline end_checkpoint() {
    printf("segment %d is trimmed\n", OPEN_SEGMENT - 1);
    choose(head, TRIMMED_HEAD);
    checkpoint = Idle;
    deleted_holders = deleted_holders | named_twice;
    named_twice = 0;
    named_in = (named_in < OPEN_SEGMENT -> NONE : named_in);
    if
    :: marker_until != NONE && marker_until < OPEN_SEGMENT && state == Ready ->
        send(marker, 0); marker_until = NONE; exited = 0
    :: else
    fi
}

/* ---- Recovery (recovery.rs) ---- */

inline crash() {
    tenure++;
    printf("CRASH; tenure %d begins\n", tenure);
    do
    :: len(in_flight) > 0 -> in_flight ? _, _
    :: else -> break
    od;
    unlogged = 0; checkpoint = Idle; awaited = 0; named_twice = 0;
    state = Ready; version = NONE; steps = 0; closed_steps = 0; void_steps = 0; named_in = NONE;
    is_of_this_term = false; unless_ballot = 0; exited = 0; marker_until = NONE
}

#define IS_SEALED_SLOT (next_slot < OWN_FROM(head.chosen))
#define COUNTS(batch)  (batch != 0 && SEGMENT_OF(batch) == OPEN_SEGMENT && \
    (IS_SEALED_SLOT || TENURE_OF(batch) == TENURE_OF(head.chosen) || broken == log_unsealed))

inline read_log() {
    read(head);
    next_slot = FIRST_SLOT(SEGMENT_OF(head.chosen));
    do
    ::  read(AT(next_slot));
        batch = AT(next_slot).chosen;
        if
        :: COUNTS(batch) -> printf("the batch in slot %d counts\n", next_slot)
        :: else -> assert(!IS_SEALED_SLOT); break       /* the log is not damaged */
        fi;
        if
        :: STEPS(batch) != 0 && broken != log_not_replayed ->
            named_twice = named_twice | closed_steps & STEPS(batch);
            steps = steps | STEPS(batch); named_in = OPEN_SEGMENT; state = Recovered
        :: else
        fi;
        next_slot = NEXT(next_slot, batch);
        if
        :: ENDS_SEGMENT(batch) -> assert(checkpoint == Idle); begin_checkpoint()    /* two segments at most */
        :: else
        fi
    od;
    find_whole();
    drop_steps(nth - 1)
}

/* A frontend may also crash while it seals the log. */
inline fail_over() {
    do
    ::  d_step { crash() };
        read_log();
        if
        :: choose(head, HEAD(SEGMENT_OF(head.chosen), next_slot)); break
        :: !IS_LAST -> send(head, HEAD(SEGMENT_OF(head.chosen), next_slot))
        fi
    od
}

inline read_marker() {
    read(marker);
    printf("the marker says: applied %d, applying %d\n", APPLIED(marker.chosen), APPLYING(marker.chosen));
    void_steps = steps;
    nth = APPLYING(marker.chosen);
    exited = (nth != 0 -> nth : APPLIED(marker.chosen));
    marker_until = (exited != 0 -> OPEN_SEGMENT : NONE);
    if
    :: broken == exit_marker_ignored
    :: else ->
        drop_steps(APPLIED(marker.chosen));
        if
        :: nth == 0 || broken == exit_ballot_ignored
        :: else ->
            if
            :: steps & ~UP_TO(nth) -> drop_steps(nth)   /* a later step proves that these were applied */
            :: else -> unless_ballot = BALLOT(marker.chosen)
            fi
        fi
    fi;
    state = (steps == 0 && SKIPS_PUT -> Ready : Replaying);
    void_steps = (state == Ready || IS_OLD && steps != 0 || broken == void_not_carried -> 0 : void_steps & ~steps)
}

/* ---- Old frontends ---- */

inline put_without_edits() {
    find_whole();
    if
    :: nth != 0 && !HAS(deleted_holders, nth) ->
        printf("write %d is replayed without its edits\n", nth); put(result[nth])
    :: else
    fi
}

/* Announces the exit, puts all steps whether or not they are durable, and confirms the exit. */
inline advance_exit() {
    if
    :: state == Ready -> exits++; state = (steps != 0 -> Announcing : Confirming)
    :: state == Announcing -> choose(marker, MARKER(exited, writes)); state = Exiting
    :: state == Exiting ->
        put(version);
        if
        :: succeeded -> drop_steps(WRITES); state = Confirming
        :: else
        fi
    :: state == Confirming ->
        choose(marker, MARKER(exited, 0)); state = Ready; named_in = NONE; version = NONE
    fi;
    if
    :: state == Announcing ->
        printf("the exit is announced\n");
        send(marker, MARKER(exited, writes)); marker_until = OPEN_SEGMENT
    :: state == Confirming ->
        printf("the exit's confirmation is sent\n");
        exited = writes; send(marker, MARKER(exited, 0)); marker_until = OPEN_SEGMENT
    :: state == Ready -> printf("the key has left the log\n")
    :: else
    fi
}

/* ---- All actions ---- */

/* Clears state that is never read again, so that the search merges states that differ only there. */
inline forget() {
    for (i : 0 .. 2 * ROW_LEN - 1) {
        if
        :: IS_LAST || SEGMENT_OF(head.chosen) == CHECKPOINTS && SEGMENT(i) != CHECKPOINTS % 2 ->
            choose(slots[i], 0)
        :: else
        fi
    }
    if
    :: IS_LAST ->
        choose(head, 0); next_slot = 0; checkpoint = Idle; closed_steps = 0; named_twice = 0;
        named_in = (IS_NAMED -> 0 : NONE)
    :: else
    fi
}

/* A `d_step` only speeds up the search. Spin needs the `skip` where a loop ends at its border. */
active proctype frontend() {
    byte slot;
    short batch;

    atomic {
        select_mutant();
        result[0] = WHOLE(0);
        key.chosen = ROW(WHOLE(0));
        head.chosen = HEAD(0, 0)
    }
end:
    do
    :: atomic {
        if
        :: state == Ready && steps == 0 -> load()
        :: broken == read_past_pin -> client_reads(VALUE_OF(key.chosen))
        :: state == Ready && writes < WRITES && CAN_APPEND -> commit_to_log()
        :: !IS_NAMED && writes < WRITES && !IS_LAST -> commit_directly()
        :: !IS_NAMED && !is_of_this_term -> put_again()
        :: len(in_flight) > 0 -> d_step { batch_written(); skip }
        :: state == Ready && APPLICABLE != 0 -> apply()

        :: checkpoint == Idle && OPEN_SEGMENT < CHECKPOINTS && CAN_APPEND ->
            printf("segment %d ends\n", OPEN_SEGMENT); append(true, 0); begin_checkpoint()
        :: checkpoint == Applying && awaited == 0 && !NEEDS_SEGMENT -> checkpoint = Trimming
        :: checkpoint == Applying && awaited == 0 && NEEDS_SEGMENT && CAN_APPEND ->
            carry_over(); checkpoint = Trimming
        :: checkpoint == Trimming && awaited == 0 -> send(head, TRIMMED_HEAD); checkpoint = Unpinning
        :: checkpoint == Unpinning -> end_checkpoint(); d_step { forget() }

        :: !IS_LAST -> fail_over(); skip; d_step { forget() }
        :: state == Recovered -> read_marker()
        :: state == Replaying -> replay()

        :: state == Replaying && SPLITS_PUT -> put_without_edits()
        :: state == Ready && IS_OLD && IS_NAMED && exits < EXITS -> advance_exit()
        :: state == Announcing || state == Exiting || state == Confirming -> advance_exit()
        fi;
        i = 0; nth = 0; value = 0; found = 0; succeeded = false; slot = 0; batch = 0
    }
    od
}
