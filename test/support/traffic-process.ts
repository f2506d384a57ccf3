// Finds the traffic processes of an agent. The name of a mailbox contains the pid in the host's pid
// namespace, which a test cannot use, so the processes are found by their command lines.

import { readdirSync } from 'node:fs'
import { trafficCommand } from '../../agent/traffic/mailbox.ts'
import { readTextIfAny } from '../../net/linux/kernel-files.ts'
import type { Agent } from './agent.ts'
import { waitFor } from './wait.ts'

/** Returns the pids of the agent's traffic processes, in the test's pid namespace. */
export function trafficPids({ socket }: Pick<Agent, 'socket'>): readonly number[] {
  const words = `\0${trafficCommand}\0${socket}\0`
  return readdirSync('/proc')
    .filter((name) => /^\d+$/.test(name) && readTextIfAny(`/proc/${name}/cmdline`).includes(words))
    .map(Number)
}

/** Waits until the agent has exactly one traffic process, and returns its pid. */
export function trafficPid(agent: Pick<Agent, 'socket'>): Promise<number> {
  return waitFor({ what: 'a single traffic process', timeoutMs: 60_000 }, () => {
    const pids = trafficPids(agent)
    return pids.length === 1 && pids[0]
  })
}
