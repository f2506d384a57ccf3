// Runs a series of rounds. A failure ends its cluster, and the next round gets a new one.

import { reasonOf } from '../../core/base/error.ts'
import { writeDump } from './dump.ts'
import { formatFailure, Report } from './report.ts'
import { type Shape, Site } from './site.ts'

export interface Numbered {
  readonly seed: number
  readonly round: number
}

/** The parts in which the chaos test and the site test differ. */
export interface Scenario<Plan> {
  readonly shape: Shape
  /** Installs the cluster and its workloads, and starts the clients. */
  readonly start: (site: Site, report: Report) => Promise<Started<Plan>>
}

interface Started<Plan> {
  readonly awaitReady: () => Promise<void>
  /** Throws if the round cannot continue. Other violations are added to the site's problems. */
  readonly runRound: (plan: Plan) => Promise<void>
  readonly stopClients: () => Promise<void>
}

export interface RunOptions<Plan> {
  readonly scenario: Scenario<Plan>
  /** Returns the plan of the next round, or undefined to end the run. */
  readonly nextPlan: (report: Report) => Plan | undefined
  readonly print: (line: string) => void
}

export async function runChaos<Plan extends Numbered>(options: RunOptions<Plan>): Promise<Report> {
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
async function runCluster<Plan extends Numbered>(
  first: Plan,
  options: RunOptions<Plan>,
  report: Report,
): Promise<void> {
  const site = await Site.open(options.scenario.shape, options.print)
  report.clusters += 1
  const { seed } = first
  let { round } = first
  let started: Started<Plan> | undefined
  try {
    try {
      site.say('creating a cluster')
      started = await options.scenario.start(site, report)
      await started.awaitReady()
      for (
        let plan: Plan | undefined = first;
        plan !== undefined;
        plan = options.nextPlan(report)
      ) {
        round = plan.round
        await started.runRound(plan)
        if (site.problems.size > 0) break
      }
    } catch (error) {
      site.problems.add(reasonOf(error))
    }
    await started?.stopClients()
    if (site.problems.size === 0) return
    const dump = await writeDump(site, `${seed}-${round}`)
    const failure = { seed, round, problems: [...site.problems], dump }
    report.failures.push(failure)
    options.print(formatFailure(failure))
  } finally {
    site.close()
  }
}
