// Curves: what services, networks, published ports, host names and names on an overlay cost an agent at the usual
// size, at three times and at ten times that (scale-subjects.ts). What concerns all of them may cost ten times as
// much, what concerns one should cost the same. Each figure is CPU of the agent, all threads, the kernel's share too.
//
// The same work costs a fifth more or less from one minute to the next. So there is an agent for each size, they are
// measured in turn, and a figure is the median of its rounds.
//
// Run alone: node test/bench/scale/scale.bench.ts [SUBJECT...]

import { setTimeout as sleep } from 'node:timers/promises'
import { type Host, openLab } from '../../support/lab.ts'
import { median } from '../support/measurements.ts'
import { cpuMs, cpuMsDuring } from '../support/process-usage.ts'
import { printCurves } from '../support/scale-curves.ts'
import { type ScaleNode, startScaleNode } from '../support/scale-node.ts'
import { chooseSubjects, makeParts, type Subject, serviceOf } from '../support/scale-subjects.ts'

const changeRounds = 3
/** In a row: what an agent does at most once a second then falls on few of them, and is in the next figure. */
const changes = 3
const useRounds = 3
const listRounds = 5
const listings = 3
/** By then an agent has done what it puts off: its files are written, networks that nobody needs are gone. */
const putOffMs = 1_300

/** A node with so many parts of a subject. */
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

  /** Since the agent's start. */
  get spentMs(): number {
    return cpuMs(this.#node.pid)
  }

  makeMs(): Promise<number> {
    return this.#cpuMs(() => makeParts(this.#node, this.#subject, { from: 0, to: this.#parts }))
  }

  /** Until it rests again; the containers go on. */
  async restartMs(): Promise<number> {
    await this.#node.agent.restart()
    await this.#node.settle([serviceOf(0)])
    return this.spentMs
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

  /** Of the one that was made last: who walks through all comes to it last. */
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
  /** For each node the figures of its rounds. */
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
  // Before the rest: else the larger size would gain by all that the compiler has done while it was made.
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
    { what: 'all made', unit: 'ms', values: made.map(median), concerns: 'all' },
    {
      what: `${part} removed and made again`,
      unit: 'ms',
      values: changed.map(median),
      concerns: 'one',
      ...(floors && { floors }),
    },
    // A file is written whole, at most once a second; upkeep looks at all, in at most a fiftieth of the time.
    { what: '  with all that is done meanwhile', unit: 'ms', values: whole, concerns: 'all' },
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
