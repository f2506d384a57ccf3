// Makes sure that the installed executable starts again if the process on trial ends.
//
// systemd does that by itself. Anywhere else, the daemon may have no supervisor, or one that does
// not restart it after exit code 0, like the loop in Skep's init script. A shell therefore waits
// beside the trial until a pipe from the daemon closes. Every daemon that starts removes the trial's
// mark. If the mark still exists a few seconds later, the shell starts the agent.

import { closeSync } from 'node:fs'
import { openPipe } from '../../../net/linux/spawn.ts'
import { startShellDetached } from '../../base/child.ts'
import { ownUnit, scriptInit, scriptPid, scriptRestartCommand } from '../own-service.ts'
import { trialMarkOf } from './executable-paths.ts'
import { ownCommandLine } from './replace-process.ts'

/** The time that a supervisor has to restart the daemon. Most supervisors wait for one second. */
export const guardianDelaySeconds = 4

const script = `read -r _
[ -e "$0" ] && sleep ${guardianDelaySeconds} && [ -e "$0" ] && exec "$@" </dev/null`

/**
 * Starts the guardian, and returns the descriptor that the process on trial must keep open. Returns
 * undefined if no guardian is needed.
 */
export async function startGuardian(plan: {
  readonly installedPath: string
  readonly stateDirectory: string
}): Promise<number | undefined> {
  if ((await ownUnit()) !== undefined) return undefined
  const init = scriptInit()
  const command =
    init !== undefined && scriptPid() === process.pid
      ? scriptRestartCommand(init)
      : [plan.installedPath, ...ownCommandLine().slice(1)]
  const { read, write } = openPipe()
  try {
    await startShellDetached(script, {
      args: [trialMarkOf(plan.stateDirectory), ...command],
      inputFd: read,
    })
    return write
  } catch (error) {
    closeSync(write)
    throw error
  } finally {
    closeSync(read)
  }
}
