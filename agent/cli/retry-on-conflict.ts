// Retries updates that fail the API's version check. A command reads an object, changes it and
// sends it back. If the object has changed in the meantime, the daemon rejects the update, and the
// command starts again. A node's version also changes with its state, so a promotion right after a
// demotion would often fail without a retry.

import { messageOf } from './command.ts'

const triesMax = 5

/**
 * Calls `run`, which reads the object and sends the update. `run` may be repeated, so it must have
 * no side effects before the update is accepted.
 */
export async function retryOnConflict<T>(run: () => Promise<T>): Promise<T> {
  for (let tries = 1; ; tries++) {
    try {
      return await run()
    } catch (error) {
      if (tries >= triesMax || !messageOf(error).includes('update out of sequence')) throw error
    }
  }
}
