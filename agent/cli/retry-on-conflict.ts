// Retries updates that fail the API's version check. A command reads an object, changes it and
// sends it back. If the object has changed in the meantime, the daemon rejects the update, and the
// command starts again. Such conflicts are common for nodes, because a node's version also changes
// when its state changes. For example, a promotion right after a demotion would often fail without
// a retry.

import { messageOf } from './command.ts'

const triesMax = 5

/**
 * Calls `run`, which reads the object and sends the update. `run` is called again after a version
 * conflict, so it must have no side effects before the update is accepted.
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
