// Curves: what services, networks, published ports, host names and names on an overlay cost an agent at the usual
// size, at three times and at ten times that (scale-subjects.ts). What concerns all of them may cost ten times as
// much, what concerns one should cost the same. Each figure is CPU of the agent, all threads, the kernel's share too.
//
// Run alone: node test/bench/scale.bench.ts [SUBJECT...]

import { asId, type ServiceId } from '../../core/base/id.ts'
import { vipBatch } from '../../net/balance/vip-rules.ts'
import { inNewNamespace } from '../../net/linux/namespace.ts'
import { Nftables } from '../../net/linux/nftables.ts'
import { openLab } from '../support/lab.ts'
import { median, printFigures } from './figures.ts'
import { cpuMs, cpuMsDuring } from './process-usage.ts'
import { printCurves } from './scale-curves.ts'
import { type ScaleNode, startScaleNode } from './scale-node.ts'
import { chooseSubjects, makeParts, type Subject, serviceOf } from './scale-subjects.ts'

const changes = 9
const listings = 10
const transactions = 5_000

/** One size of one subject. */
type Point = Record<'all' | 'change' | 'use' | 'list' | 'restart', number>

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

  async grow(size: number): Promise<void> {
    const { subject } = this
    const [from, to] = [this.#parts, size / subject.perPart]
    this.#madeMs += await this.#cpuMs(() => makeParts(this.node, subject, { from, to }))
    this.#parts = to
    this.points.push({ all: this.#madeMs })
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

  async #renew(part: number): Promise<void> {
    await this.node.remove(serviceOf(part))
    await this.node.settle()
    await this.subject.clear?.(this.node, part)
    await makeParts(this.node, this.subject, { from: part, to: part + 1 })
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
    { what: 'the agent restarted', unit: 'ms', values: of('restart'), concerns: 'all' },
  ])
}

/** What no change of a VIP can cost less than, for each container that has it: one transaction of nftables. */
function bareTransactionUs(): number {
  const row = {
    vip: '10.0.0.2',
    version: 4,
    serviceId: asId<ServiceId>('web'),
    others: [],
  } as const
  const [one = [], other = []] = ['10.0.0.3', '10.0.0.4'].map((address) => [
    new Map([[row.vip, { ...row, backends: [address] }]]),
  ])
  const nftables = inNewNamespace(() => new Nftables())
  nftables.run(vipBatch(undefined, one))
  const batches = [vipBatch(one, other), vipBatch(other, one)]
  const before = cpuMs(process.pid)
  for (let count = 0; count < transactions; count++) nftables.run(batches[count % 2] ?? [])
  const spentMs = cpuMs(process.pid) - before
  nftables.close()
  return (1000 * spentMs) / transactions
}

const chosen = chooseSubjects(process.argv.slice(2))
const lab = await openLab({ hosts: chosen.length })
try {
  for (const [at, subject] of chosen.entries()) {
    const node = await startScaleNode(lab.host(at))
    await subject.prepare?.(node)
    const growth = new Growth(subject, node)
    for (const size of subject.sizes) {
      await growth.grow(size)
      await growth.restart()
      await growth.work()
    }
    print(growth)
    node.client.close()
    await node.agent.kill()
  }
  printFigures('the kernel', [
    {
      what: "a change of one container's VIPs, in a bare loop",
      value: bareTransactionUs(),
      unit: 'us',
    },
  ])
} finally {
  lab.close()
}
