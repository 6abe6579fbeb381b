// What the Node.js examples share: the frontends' addresses, and repeating a command.

import { setTimeout as sleep } from "node:timers/promises";

/** Every frontend answers as a Sentinel, and names the active one. */
export const sentinels = String(process.env.FRONTENDS).split(",").map((address) => {
  const [host, port] = address.split(":");
  return { host, port: Number(port) };
});

/**
 * Calls `attempt` until it succeeds, for up to two minutes. After -UNCERTAIN or a lost connection an attempt may have
 * been applied, so applying it twice must be harmless.
 * @template T
 * @param {() => Promise<T>} attempt
 * @returns {Promise<T>}
 */
export async function repeat(attempt) {
  const deadline = Date.now() + 120_000;
  for (;;) {
    try {
      return await attempt();
    } catch (error) {
      const isMistake = /\b(ERR|WRONGTYPE|WRONGPASS|NOAUTH|NOPERM) /.test(String(error));
      if (isMistake || Date.now() > deadline) throw error;
      console.error(`repeating after: ${error}`);
      await sleep(500);
    }
  }
}

/**
 * Counts from 1, five times a second, until Enter is pressed.
 * @returns {AsyncGenerator<number>}
 */
export async function* untilEnter() {
  process.stdin.once("data", () => process.stdin.destroy());
  for (let number = 1; process.stdin.readable; number++) {
    yield number;
    await sleep(200);
  }
}
