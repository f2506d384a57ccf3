// Measures how an agent scales with services, networks, published ports, domains and overlay DNS
// names, at a typical size and at three and ten times that size (scale-subjects.ts). An operation
// on all objects may cost ten times as much, but an operation on one object should cost the same.
// Results are the agent's CPU time in all threads, including kernel time.
//
// The cost of the same work varies by about 20% from minute to minute. Each size therefore has its
// own agent, the agents are measured in turn, and each result is the median of its rounds.
//
// To run only this benchmark: node test/bench/scale/scale.bench.ts [SUBJECT...]

import { setTimeout as sleep } from 'node:timers/promises'
import { type Host, openLab } from '../../support/lab.ts'
import { median } from '../support/measurements.ts'
import { cpuMs, cpuMsDuring, trafficProcessesOf } from '../support/process-usage.ts'
import { printCurves } from '../support/scale-curves.ts'
import { type ScaleNode, startScaleNode } from '../support/scale-node.ts'
import { chooseSubjects, makeParts, type Subject, serviceOf } from '../support/scale-subjects.ts'

const changeRounds = 3
/**
 * The number of consecutive changes. Work that the agent does at most once a second then affects
 * few of them, and is reported separately.
 */
const changes = 3
const useRounds = 3
const listRounds = 5
const listings = 3
/**
 * After this time, the agent has finished its deferred work: writing files and removing unused
 * networks.
 */
const putOffMs = 1_300

/** A node that has a given number of parts of a subject. */
class SizedNode {
  readonly #subject: Subject
  readonly #node: ScaleNode
  readonly #parts: number

  static async start(host: Host, subject: Subject, size: number): Promise<SizedNode> {
    const node = await startScaleNode(host)
    await subject.prepare?.(node)
    return new SizedNode(subject, node, size / subject.perPart)
  }

  constructor(subject: Subject, node: ScaleNode, parts: number) {
    this.#subject = subject
    this.#node = node
    this.#parts = parts
  }

  /** The agent's CPU time since it started. */
  get spentMs(): number {
    return cpuMs(this.#node.pid)
  }

  makeMs(): Promise<number> {
    return this.#cpuMs(() => makeParts(this.#node, this.#subject, { from: 0, to: this.#parts }))
  }

  /**
   * Returns the CPU time of a restart until the agent is idle again. The containers keep running.
   */
  async restartMs(): Promise<number> {
    const adopted = trafficProcessesOf(this.#node.pid).map((pid) => ({ pid, ms: cpuMs(pid) }))
    await this.#node.agent.restart()
    await this.#node.settle([serviceOf(0)])
    const running = trafficProcessesOf(this.#node.pid)
    return adopted.reduce(
      (sum, { pid, ms }) => sum - (running.includes(pid) ? ms : 0),
      this.spentMs,
    )
  }

  async changesMs(round: number): Promise<readonly number[]> {
    const spent: number[] = []
    for (let at = 0; at < changes; at++) spent.push(await this.#changeMs(round * changes + at))
    return spent
  }

  #changeMs(part: number): Promise<number> {
    const node = this.#node
    return this.#cpuMs(async () => {
      await node.remove(serviceOf(part))
      await node.settle()
      await this.#subject.clear?.(node, part)
      await makeParts(node, this.#subject, { from: part, to: part + 1 })
    })
  }

  /** Returns the CPU time of using the newest part, which is the worst case for a linear search. */
  async useUs(): Promise<number> {
    let uses = 0
    const spentMs = await this.#cpuMs(async () => {
      uses = await this.#subject.use(this.#node, this.#parts - 1)
    })
    return (1000 * spentMs) / uses
  }

  async listMs(): Promise<number> {
    const spentMs = await this.#cpuMs(async () => {
      for (let count = 0; count < listings; count++) {
        await this.#node.client.json('GET', this.#subject.listPath)
      }
    })
    return spentMs / listings
  }

  async close(): Promise<void> {
    this.#node.client.close()
    await this.#node.agent.kill()
  }

  #cpuMs(act: () => Promise<unknown>): Promise<number> {
    return cpuMsDuring([this.#node.pid], act)
  }
}

async function measure(subject: Subject, nodes: readonly SizedNode[]): Promise<void> {
  /** Measures the nodes in turn, and returns the samples of each node. */
  const inTurn = async (
    rounds: number,
    measurementOf: (node: SizedNode, round: number) => Promise<number | readonly number[]>,
  ): Promise<readonly number[][]> => {
    const measurements = nodes.map((): number[] => [])
    for (let round = 0; round < rounds; round++) {
      for (const [at, node] of nodes.entries())
        measurements[at]?.push(...[await measurementOf(node, round)].flat())
    }
    return measurements
  }
  const made = await inTurn(1, (node) => node.makeMs())
  // The restart comes first, because otherwise the larger size would benefit from the code that was
  // compiled while creating it.
  const restarted = await inTurn(1, (node) => node.restartMs())
  const before = nodes.map(({ spentMs }) => spentMs)
  const changed = await inTurn(changeRounds, (node, round) => node.changesMs(round))
  await sleep(putOffMs)
  const whole = nodes.map(
    ({ spentMs }, at) => (spentMs - (before[at] ?? 0)) / (changeRounds * changes),
  )
  const used = await inTurn(useRounds, (node) => node.useUs())
  const listed = await inTurn(listRounds, (node) => node.listMs())
  const part = subject.perPart === 1 ? 'one' : `${subject.perPart}`
  const floors = subject.floorMs && subject.sizes.map(subject.floorMs)
  printCurves(subject.title, subject.sizes, [
    { what: 'all created', unit: 'ms', values: made.map(median), concerns: 'all' },
    {
      what: `${part} removed and created again`,
      unit: 'ms',
      values: changed.map(median),
      concerns: 'one',
      ...(floors && { floors }),
    },
    // Background work grows with the size: a file is rewritten at most once a second, and upkeep
    // scans everything in at most 2% of the time.
    { what: '  including background work', unit: 'ms', values: whole, concerns: 'all' },
    { what: subject.useName, unit: 'us', values: used.map(median), concerns: 'one' },
    { what: 'all listed', unit: 'ms', values: listed.map(median), concerns: 'all' },
    { what: 'the agent restarted', unit: 'ms', values: restarted.map(median), concerns: 'all' },
  ])
}

for (const subject of chooseSubjects(process.argv.slice(2))) {
  const lab = await openLab({ hosts: subject.sizes.length })
  try {
    const nodes = await Promise.all(
      subject.sizes.map((size, at) => SizedNode.start(lab.host(at), subject, size)),
    )
    await measure(subject, nodes)
    await Promise.all(nodes.map((node) => node.close()))
  } finally {
    lab.close()
  }
}
