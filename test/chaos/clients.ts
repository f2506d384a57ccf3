// Runs the clients that use the cluster all the time: two writers, an observer of the jobs and a
// monitor that runs `agent status`. Each client visits the machines in turn, whatever their state.

import { setTimeout as sleep } from 'node:timers/promises'
import type { Machine } from './machine.ts'
import type { Report } from './report.ts'
import type { Site } from './site.ts'
import { read, runsOf, type ServiceJson } from './state.ts'
import { sampleStatus } from './status-sample.ts'
import { writeNumber, writeSecret } from './writes.ts'

/** Starts the clients, and returns a function that stops them and waits for their last requests. */
export function startClients(site: Site, report: Report): () => Promise<void> {
  let isStopped = false
  async function repeat(
    everyMs: number,
    among: 'machines' | 'managers',
    act: (machine: Machine, turn: number) => Promise<void>,
  ): Promise<void> {
    for (let turn = 1; !isStopped; turn++) {
      const machine = site[among][turn % site[among].length]
      // Requests are expected to fail during faults. The report shows how many have succeeded.
      if (machine !== undefined) await act(machine, turn).catch(() => undefined)
      await sleep(everyMs)
    }
  }
  const clients = [
    repeat(300, 'machines', (machine, turn) => writeNumber(site, machine, turn)),
    repeat(500, 'managers', (manager, turn) => writeSecret(site, manager, turn)),
    repeat(1_000, 'managers', (manager) => observeJobs(site, manager, report)),
    repeat(1_000, 'machines', async (machine) => {
      // A frozen agent would block the monitor for as long as the fault lasts.
      await machine.request({ path: '/_ping', timeoutMs: 1_000 })
      const { isDuringProblem } = await sampleStatus(site, machine)
      report.statusSamples += 1
      if (isDuringProblem) report.statusSamplesDuringProblems += 1
    }),
  ]
  return async () => {
    isStopped = true
    await Promise.all(clients)
  }
}

async function observeJobs(site: Site, manager: Machine, report: Report): Promise<void> {
  const fromMs = Date.now()
  for (const service of await read<readonly ServiceJson[]>(manager, '/services')) {
    const runs = runsOf(service)
    if (service.Spec.Name === 'nightly' && runs > 0) {
      site.problems.add('The job nightly ran although its time of day has not come.')
    } else if (service.Spec.Name === 'minutely') {
      report.jobRuns += Math.max(0, runs - site.job.runs)
      const problem = site.job.observe({ runs, fromMs, toMs: Date.now() })
      if (problem !== undefined) site.problems.add(problem)
    }
  }
}
