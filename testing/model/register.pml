/* A key on three replicas, as its owner sees it (docs/protocol/writes.md#bases).
 *
 * A put that has not reached a quorum is an in-doubt write. Any later read may find it or miss it, until a
 * later put is chosen. Of several in-doubt writes at most one is ever chosen, so the register keeps one,
 * and the search tries each.
 */

#define NONE (-1)

typedef Register {
    short chosen;
    short in_doubt = NONE
}

/* A put that is in flight, or whose outcome is uncertain. */
inline send(register, content) {
    if
    :: register.in_doubt = content
    :: register.in_doubt != NONE
    fi
}

/* A put that a quorum has acknowledged. */
inline choose(register, content) {
    register.chosen = content;
    register.in_doubt = NONE
}

/* A read, whose result is `register.chosen`. It puts an in-doubt write again if it finds one. */
inline read(register) {
    if
    :: register.in_doubt != NONE -> choose(register, register.in_doubt)
    :: true
    fi
}
