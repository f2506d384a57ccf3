// Runs a series of rounds. A failure ends its cluster, and the next round gets a new one.

import { reasonOf } from '../../core/base/error.ts'
import { startClients } from './clients.ts'
import { writeDump } from './dump.ts'
import type { Plan } from './plan.ts'
import { awaitRecovery } from './recovery.ts'
import { formatFailure, Report } from './report.ts'
import { runRound } from './round.ts'
import { Site } from './site.ts'

export interface RunOptions {
  /** Returns the plan of the next round, or undefined to end the run. */
  readonly nextPlan: (report: Report) => Plan | undefined
  readonly print: (line: string) => void
}

export async function runChaos(options: RunOptions): Promise<Report> {
  const report = new Report()
  for (;;) {
    const plan = options.nextPlan(report)
    if (plan === undefined) return report
    const { rounds } = report
    await runCluster(plan, options, report)
    // If a cluster fails before its first round, the next cluster would fail in the same way.
    if (report.rounds === rounds) return report
  }
}

/** Runs rounds on one new cluster until a round fails or no plan is left. */
async function runCluster(first: Plan, options: RunOptions, report: Report): Promise<void> {
  const site = await Site.open(options.print)
  report.clusters += 1
  const { seed } = first
  let { round } = first
  let stopClients: (() => Promise<void>) | undefined
  try {
    try {
      site.say('creating a cluster')
      await site.install()
      stopClients = startClients(site, report)
      await awaitRecovery(site)
      for (
        let plan: Plan | undefined = first;
        plan !== undefined;
        plan = options.nextPlan(report)
      ) {
        round = plan.round
        await runRound(site, plan, report)
        if (site.problems.size > 0) break
      }
    } catch (error) {
      site.problems.add(reasonOf(error))
    }
    await stopClients?.()
    if (site.problems.size === 0) return
    const dump = await writeDump(site, `${seed}-${round}`)
    const failure = { seed, round, problems: [...site.problems], dump }
    report.failures.push(failure)
    options.print(formatFailure(failure))
  } finally {
    site.close()
  }
}
