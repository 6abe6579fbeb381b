/* A key on three replicas, as its owner sees it (docs/protocol.md#bases).
 *
 * A put that has not reached a quorum is a leftover. Any later read may find it or miss it, until a
 * later put is chosen. Of several leftovers at most one is ever chosen, so the register keeps one,
 * and the search tries each.
 */

#define NONE (-1)

typedef Register {
    short chosen;
    short leftover = NONE
}

/* A put that is in flight, or whose outcome is uncertain. */
inline send(register, content) {
    if
    :: register.leftover = content
    :: register.leftover != NONE
    fi
}

/* A put that a quorum has acknowledged. */
inline choose(register, content) {
    register.chosen = content;
    register.leftover = NONE
}

/* A read, whose result is `register.chosen`. It puts a leftover again if it finds one. */
inline read(register) {
    if
    :: register.leftover != NONE -> choose(register, register.leftover)
    :: true
    fi
}
