/* Values, and the property: which of them a client may read.
 *
 * Writes are numbered from 1; write 0 made the initial value. Each write sets two elements of a
 * collection: one of its own, and one that all writes share. An edit keeps the other elements, and a
 * whole value drops them. So edits are idempotent, but an edit that is lost, or replayed on the wrong
 * version, gives a value that no write made. To a replay, removing an element is the same as setting it.
 */

#if WRITES > 4
#error "a value has room for four writes"
#endif

/* Sets of writes. */
#define ONLY(n)     (1 << (n))
#define UP_TO(n)    (ONLY((n) + 1) - 1)
#define HAS(set, n) (((set) & ONLY(n)) != 0)

#define VALUE(elements, writer) ((elements) << 3 | (writer))
#define ELEMENTS(value)         ((value) >> 3 & 31)
#define WRITER(value)           ((value) & 7)

#define WHOLE(n)         VALUE(ONLY(n), n)
#define TOMBSTONE(n)     VALUE(0, n)
#define EXISTS(value)    (ELEMENTS(value) != 0)
#define EDITED(value, n) (EXISTS(value) -> VALUE(ELEMENTS(value) | ONLY(n), n) : (value))

byte writes;                /* the number of the latest write */
byte result[WRITES + 1];    /* the value that each write made */
byte readable = ONLY(0);    /* the last write that took effect, and those that still may */

#define IS_EDIT(n) ((ELEMENTS(result[n]) & ~ONLY(n)) != 0)

/* Write n has taken effect. That rules out earlier writes, and edits that were computed without it. */
inline took_effect(n) {
    for (i : 0 .. WRITES) {
        if
        :: i < n || (ELEMENTS(result[i]) & UP_TO(n)) && !HAS(ELEMENTS(result[i]), n) ->
            readable = readable & ~ONLY(i)
        :: else
        fi
    }
}

inline client_reads(value) {
    printf("a client reads the value of write %d, with the set of elements %d\n", WRITER(value), ELEMENTS(value));
    /* It is no mixture. */
    assert(value == result[WRITER(value)]);
    /* No write that was acknowledged or read is lost. One mutant breaks both rules, and has to show its mixture. */
    assert(HAS(readable, WRITER(value)) || broken == recovered_as_sealed);
    took_effect(WRITER(value))
}

inline acknowledge(n) {
    printf("write %d is acknowledged\n", n);
    took_effect(n)
}
