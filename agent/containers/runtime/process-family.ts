// Kills a program that was run in a container, together with the processes that it has started.
//
// The program leads its own session (see exec.ts). Its family consists of the processes in that
// session and all their descendants. A process group would not be enough, because programs such as
// `timeout` create their own groups. A daemon that has left both its session and its parent cannot be
// told from the container's own processes, and is not killed.

import { codeOf } from '../../../core/base/system-faults.ts'
import { SIGKILL } from '../../../net/linux/constants.ts'
import { readTextIfAny } from '../../../net/linux/kernel-files.ts'
import { readStatFields } from '../../../net/linux/process-facts.ts'

/** Limits the search if the family starts new processes as fast as they are stopped. */
const roundsMax = 16

/** Sends a signal to a process. Does nothing if the ID is 0 or the process has exited. */
export function killProcess(pid: number, signal: number | 'SIGSTOP'): void {
  if (pid === 0) return
  try {
    process.kill(pid, signal)
  } catch (error) {
    if (codeOf(error) !== 'ESRCH') throw error
  }
}

/** Kills a session leader and its family. `procsFiles` are the cgroup files that list its container. */
export function killFamily(leader: number, procsFiles: readonly string[]): void {
  const family = new Set<number>()
  // All members are stopped before any is killed. A shell therefore cannot react to the death of its
  // child, as in `curl ... || kill 1`, and no child loses its parent before it has been found.
  let found: readonly number[] = [leader]
  for (let round = 0; round < roundsMax && found.length > 0; round++) {
    for (const pid of found) {
      family.add(pid)
      killProcess(pid, 'SIGSTOP')
    }
    found = listProcesses(procsFiles).filter((pid) => !family.has(pid) && isRelated(pid, family))
  }
  for (const pid of [...family, ...found]) killProcess(pid, SIGKILL)
}

function listProcesses([path]: readonly string[]): readonly number[] {
  if (path === undefined) return []
  return readTextIfAny(path)
    .split('\n')
    .map(Number)
    .filter((pid) => pid > 0)
}

function isRelated(pid: number, family: ReadonlySet<number>): boolean {
  const [, parent, , session] = readStatFields(pid)
  return family.has(Number(parent)) || family.has(Number(session))
}
