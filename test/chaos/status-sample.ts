// Runs `agent status` during the faults, and checks that it does not report a false "healthy".
//
// The cluster changes while the command runs. An exit code of 0 therefore counts as false only if the
// same problem existed from before the command started until after it exited.

import type { Machine } from './machine.ts'
import type { Site } from './site.ts'
import { isRunning, readState, tasksOf } from './state.ts'

export interface StatusSample {
  /** Whether a problem existed during the whole command, so that the command had to report it. */
  readonly isDuringProblem: boolean
}

export async function sampleStatus(site: Site, machine: Machine): Promise<StatusSample> {
  const before = await knownProblems(site, machine)
  const { code, stdout } = await machine.cli(['status'])
  const after = before.size === 0 ? before : await knownProblems(site, machine)
  const lasting = [...before].filter(([identity]) => after.has(identity)).map(([, text]) => text)
  if (code === 0 && lasting.length > 0) {
    const claim = `"agent status" on ${machine.name} exited with 0 ("${stdout.split('\n')[0]}")`
    site.problems.add(`${claim} although ${lasting.join(' and ')}.`)
  }
  return { isDuringProblem: lasting.length > 0 }
}

/**
 * Returns the problems that `status` on the machine must report now. The key of a problem changes
 * if the problem was interrupted. Only a manager can list the tasks.
 */
async function knownProblems(site: Site, machine: Machine): Promise<ReadonlyMap<unknown, string>> {
  const isManager = site.managers.includes(machine)
  const problems = new Map<unknown, string>(isManager ? await missingTasks(machine) : [])
  for (const alarm of site.alarms) {
    if (performance.now() > alarm.dueMs && !site.drained.includes(alarm.machine)) {
      problems.set(
        alarm,
        `the fault ${alarm.what} on ${alarm.machine.name} had outlasted its grace period`,
      )
    }
  }
  return problems
}

/** Finds the replicated services that lack tasks, and identifies each by its objects' versions. */
async function missingTasks(manager: Machine): Promise<readonly (readonly [string, string])[]> {
  const state = await readState(manager).catch(() => undefined)
  if (state === undefined) return []
  return state.services.flatMap((service) => {
    const tasks = tasksOf(state, service)
    const running = tasks.filter(isRunning).length
    const wanted = service.Spec.Mode.Replicated?.Replicas ?? 0
    if (running >= wanted) return []
    const versions = [service, ...tasks].map(({ ID, Version }) => `${ID}@${Version.Index}`)
    return [
      [versions.sort().join(), `${service.Spec.Name} ran ${running} of ${wanted} tasks`] as const,
    ]
  })
}
