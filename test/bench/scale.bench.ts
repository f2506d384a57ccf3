// Curves: what services, networks, published ports, host names and names on an overlay cost an agent at the usual
// size, at three times and at ten times that (scale-subjects.ts). What concerns all of them may cost ten times as
// much, what concerns one should cost the same. Each figure is CPU of the agent, all threads, the kernel's share too.
//
// Run alone: node test/bench/scale.bench.ts [SUBJECT...]

import { setTimeout as sleep } from 'node:timers/promises'
import { openLab } from '../support/lab.ts'
import { median } from './figures.ts'
import { cpuMs, cpuMsDuring, memoryOf } from './process-usage.ts'
import { printCurves } from './scale-curves.ts'
import { type ScaleNode, startScaleNode } from './scale-node.ts'
import { type Subject, serviceOf, subjects } from './scale-subjects.ts'

const changes = 9
const listings = 10
/** What an idle agent does often, it does at least once in this time. */
const idleMs = 5_000

/** One size of one subject. */
type Point = Record<'all' | 'change' | 'use' | 'list' | 'idle' | 'memory' | 'restart', number>

/** A node with ever more of a subject. */
class Growth {
  readonly subject: Subject
  readonly node: ScaleNode
  readonly points: Partial<Point>[] = []
  #parts = 0
  #madeMs = 0

  constructor(subject: Subject, node: ScaleNode) {
    this.subject = subject
    this.node = node
  }

  async grow(step: number): Promise<void> {
    const { subject } = this
    const [from, to] = [this.#parts, (subject.sizes[step] ?? 0) / subject.perPart]
    this.#madeMs += await this.#cpuMs(() => this.#make(from, to))
    this.#parts = to
    this.points.push({ all: this.#madeMs })
  }

  /** The middle one of some spans: in one of them the agent gives back the memory that it has worked with. */
  async rest(): Promise<void> {
    const spent: number[] = []
    for (let span = 0; span < 3; span++) spent.push(await this.#cpuMs(() => sleep(idleMs)))
    const memory = memoryOf(this.node.pid).anonymousBytes / 1e6
    this.#note({ idle: (100 * median(spent)) / idleMs, memory })
  }

  /** Until it rests again; the containers go on. */
  async restart(): Promise<void> {
    const { node } = this
    await node.agent.restart()
    await node.settle([serviceOf(0)])
    this.#note({ restart: cpuMs(node.pid) })
  }

  /** After a restart: else the larger size would gain by all that the compiler has done while it was made. */
  async work(): Promise<void> {
    const { subject, node } = this
    const changed: number[] = []
    for (let part = 0; part < changes; part++)
      changed.push(await this.#cpuMs(() => this.#renew(part)))
    const use = await this.#useUs()
    const listMs = await this.#cpuMs(async () => {
      for (let count = 0; count < listings; count++) await node.client.json('GET', subject.listPath)
    })
    this.#note({ change: median(changed), use, list: listMs / listings })
  }

  async #make(from: number, to: number): Promise<void> {
    const parts = Array.from({ length: to - from }, (_, index) => from + index)
    for (const part of parts) await this.node.create(await this.subject.plan(this.node, part))
    await this.node.settle(parts.map(serviceOf))
  }

  async #renew(part: number): Promise<void> {
    await this.node.remove(serviceOf(part))
    await this.node.settle()
    await this.subject.clear?.(this.node, part)
    await this.#make(part, part + 1)
  }

  /** Of the one that was made last: who walks through all comes to it last. */
  async #useUs(): Promise<number> {
    const rounds: number[] = []
    for (let round = 0; round < 3; round++) {
      let uses = 0
      const spentMs = await this.#cpuMs(async () => {
        uses = await this.subject.use(this.node, this.#parts - 1)
      })
      rounds.push((1000 * spentMs) / uses)
    }
    return median(rounds)
  }

  #cpuMs(act: () => Promise<unknown>): Promise<number> {
    return cpuMsDuring([this.node.pid], act)
  }

  #note(figures: Partial<Point>): void {
    Object.assign(this.points.at(-1) ?? {}, figures)
  }
}

function print({ subject, points }: Growth): void {
  const of = (key: keyof Point): number[] => points.map((point) => point[key] ?? Number.NaN)
  const part = subject.perPart === 1 ? 'one' : `${subject.perPart}`
  printCurves(subject.title, subject.sizes, [
    { what: 'all made', unit: 'ms', values: of('all'), concerns: 'all' },
    { what: `${part} removed and made again`, unit: 'ms', values: of('change'), concerns: 'one' },
    { what: subject.useName, unit: 'us', values: of('use'), concerns: 'one' },
    { what: 'all listed', unit: 'ms', values: of('list'), concerns: 'all' },
    { what: 'idle', unit: '%', values: of('idle'), concerns: 'all' },
    { what: 'anonymous memory', unit: 'MB', values: of('memory'), concerns: 'all' },
    { what: 'the agent restarted', unit: 'ms', values: of('restart'), concerns: 'all' },
  ])
}

const asked = process.argv.slice(2)
const chosen = subjects.filter(({ name }) => asked.length === 0 || asked.includes(name))
if (chosen.length < asked.length)
  throw new Error(`subjects: ${subjects.map(({ name }) => name).join(', ')}`)
const lab = await openLab({ hosts: chosen.length })
try {
  const growths: Growth[] = []
  for (const [at, subject] of chosen.entries()) {
    const node = await startScaleNode(lab.host(at))
    await subject.prepare?.(node)
    growths.push(new Growth(subject, node))
  }
  for (const step of [0, 1, 2]) {
    for (const growth of growths) await growth.grow(step)
    await Promise.all(growths.map((growth) => growth.rest()))
    for (const growth of growths) {
      await growth.restart()
      await growth.work()
    }
  }
  for (const growth of growths) {
    print(growth)
    growth.node.client.close()
  }
} finally {
  lab.close()
}
