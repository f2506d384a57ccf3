// Collects the totals of a run, and formats them.

export interface Failure {
  readonly seed: number
  readonly round: number
  readonly problems: readonly string[]
  /** The directory that holds the agents' logs and the cluster state. */
  readonly dump: string
}

export class Report {
  readonly #startMs = performance.now()
  clusters = 0
  rounds = 0
  readonly faults = new Map<string, number>()
  commands = 0
  commandsAcknowledged = 0
  writesChecked = 0
  jobRuns = 0
  restores = 0
  copiesRead = 0
  statusSamples = 0
  statusSamplesDuringProblems = 0
  /** The times from the start of the repairs until all checks had passed. */
  readonly recoveries: { readonly round: number; readonly ms: number }[] = []
  readonly failures: Failure[] = []

  format(): string {
    const faults = [...this.faults].sort(([a], [b]) => a.localeCompare(b))
    const rows = {
      Minutes: ((performance.now() - this.#startMs) / 60_000).toFixed(1),
      Clusters: this.clusters,
      Rounds: this.rounds,
      Faults: faults.reduce((sum, [, count]) => sum + count, 0),
      ...Object.fromEntries(faults.map(([kind, count]) => [`  ${kind}`, count])),
      Commands: `${this.commands} (${this.commandsAcknowledged} acknowledged)`,
      'Acknowledged writes checked': this.writesChecked,
      ...(this.jobRuns > 0 && { 'Job runs checked': this.jobRuns }),
      ...(this.restores > 0 && { 'Backups restored and read': this.restores }),
      ...(this.copiesRead > 0 && { 'Copies read': this.copiesRead }),
      'Status samples': `${this.statusSamples} (${this.statusSamplesDuringProblems} had to report a problem)`,
      'Recovery time': this.#formatRecoveries(),
      Failures: this.failures.length,
    }
    const lines = Object.entries(rows).map(([name, value]) => `${name.padEnd(29)}${value}`)
    return [...lines, ...this.failures.map((failure) => `\n${formatFailure(failure)}`)].join('\n')
  }

  #formatRecoveries(): string {
    const sorted = this.recoveries.toSorted((a, b) => a.ms - b.ms)
    const slowest = sorted.at(-1)
    if (slowest === undefined) return 'none'
    const at = (share: number): string =>
      `${((sorted[Math.ceil(share * sorted.length) - 1]?.ms ?? 0) / 1000).toFixed(1)} s`
    return `median ${at(0.5)}, 90th percentile ${at(0.9)}, maximum ${at(1)} (round ${slowest.round})`
  }
}

export function formatFailure({ seed, round, problems, dump }: Failure): string {
  return [
    `Round ${round} of seed ${seed} failed.`,
    ...problems.map((problem) => problem.trimEnd().replace(/^/gm, '  ')),
    `The agents' logs and the cluster state are in ${dump}.`,
  ].join('\n')
}
