// Compares the cold start, the footprint and the failover of Skep, Docker Swarm and Nomad, each
// with three managers and one worker. Nomad is skipped if PATH has no `nomad` program.
//
// ROUNDS (default 6) sets the number of failovers of each kind, and medians are printed. Nomad runs
// a third as many rounds, and Swarm runs one, because they take much longer. RIVALS selects the
// other systems, as in RIVALS=nomad or RIVALS=none.

import { randomUUID } from 'node:crypto'
import { statSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import { type Host, openLab } from '../support/lab.ts'
import { waitFor } from '../support/wait.ts'
import { type Measurement, median, printMeasurements } from './support/measurements.ts'
import {
  findNomad,
  type Member,
  type Orchestrator,
  skep,
  swarm,
  using,
} from './support/orchestrators.ts'
import { memoryOf } from './support/process-usage.ts'

const rounds = Number(process.env['ROUNDS'] || 6)
const rivalNames = (process.env['RIVALS'] || 'swarm,nomad').split(',')
const managerCount = 3
/** An agent releases memory after ten idle seconds (agent/base/memory.ts). */
const settleMs = 25_000
/** The late responses of a returning manager lengthen the election timeout for a few seconds. */
const calmMs = 8_000
const timeoutMs = 120_000

const rows = {
  start: { what: 'cold start -> write', unit: 's' },
  executable: { what: 'executable', unit: 'MB' },
  leader: { what: 'idle leader: memory', unit: 'MB' },
  manager: { what: 'idle manager: memory', unit: 'MB' },
  worker: { what: 'idle worker: memory', unit: 'MB' },
  unplug: { what: 'leader unplugged -> write', unit: 's', budget: { of: 'value', max: 0.5 } },
  kill: { what: 'leader kill -9 -> write', unit: 's' },
} as const satisfies Record<string, Omit<Measurement, 'value'>>
type Row = keyof typeof rows

/** A running cluster of one system, and the values that were measured on it. */
interface Subject {
  readonly system: Orchestrator
  readonly managers: readonly Member[]
  readonly worker: Member
  readonly values: Partial<Record<Row, number[]>>
}

function note({ values }: Subject, row: Row, value: number): void {
  values[row] = [...(values[row] ?? []), value]
}

/**
 * Returns the seconds until the member accepts a write. The attempts overlap, because a request that
 * was forwarded to a failed leader may wait for a long timeout.
 */
function secondsUntilWrite(system: Orchestrator, member: Member, fromMs: number): Promise<number> {
  return using(member, async (client) => {
    let acceptedAtMs: number | undefined
    let failure: unknown
    while (acceptedAtMs === undefined) {
      const elapsedMs = performance.now() - fromMs
      if (elapsedMs > timeoutMs) throw new Error(`${system.name} accepts no write: ${failure}`)
      system.write(client, randomUUID()).then(
        () => (acceptedAtMs ??= performance.now()),
        (error: unknown) => (failure = error),
      )
      await sleep(Math.max(50, elapsedMs / 20))
    }
    return (acceptedAtMs - fromMs) / 1_000
  })
}

async function form(system: Orchestrator, hosts: readonly Host[]): Promise<Subject> {
  const members: Member[] = []
  let startSeconds = 0
  for (const host of hosts) {
    const role = members.length < managerCount ? 'manager' : 'worker'
    const start = await system.prepare(host, role, members[0])
    const startedAtMs = performance.now()
    const member = await start()
    if (members.length === 0) startSeconds = await secondsUntilWrite(system, member, startedAtMs)
    members.push(member)
  }
  const worker = members.pop()
  if (worker === undefined) throw new Error('a cluster needs hosts')
  return { system, managers: members, worker, values: { start: [startSeconds] } }
}

/** Waits until every manager votes and accepts writes, and returns the leader. */
async function awaitLeader({ system, managers }: Subject): Promise<Member> {
  for (const member of managers) await secondsUntilWrite(system, member, performance.now())
  return waitFor({ what: `three voters of ${system.name}`, timeoutMs }, async () => {
    const [voters = []] = await Promise.all(managers.map((each) => using(each, system.voters)))
    const hostname = voters.find(({ isLeader }) => isLeader)?.hostname
    return voters.length === managerCount && managers.find(({ host }) => host.name === hostname)
  })
}

async function measureFootprint(subject: Subject): Promise<void> {
  const leader = await awaitLeader(subject)
  await sleep(settleMs)
  for (const member of [...subject.managers, subject.worker]) {
    const { pid } = member.daemon
    if (pid === undefined) throw new Error(`${subject.system.name} exited on ${member.host.name}`)
    const row = member === leader ? 'leader' : member === subject.worker ? 'worker' : 'manager'
    note(subject, row, memoryOf(pid).anonymousBytes / 1e6)
    if (member === leader) note(subject, 'executable', statSync(`/proc/${pid}/exe`).size / 1e6)
  }
}

async function failOver(subject: Subject, how: 'unplug' | 'kill'): Promise<void> {
  await awaitLeader(subject)
  await sleep(calmMs)
  const leader = await awaitLeader(subject)
  // The failure happens at a random point between two heartbeats.
  await sleep(500 + 200 * Math.random())
  const survivor = subject.managers.find((member) => member !== leader) ?? leader
  if (how === 'unplug') leader.host.cut()
  const failedAtMs = performance.now()
  if (how === 'kill') await leader.daemon.kill()
  note(subject, how, await secondsUntilWrite(subject.system, survivor, failedAtMs))
  if (how === 'unplug') leader.host.repair()
  else await leader.daemon.start()
}

function report(ours: Subject, rival: Subject | undefined): void {
  const measurements = (Object.keys(rows) as Row[]).map((row): Measurement => {
    const value = median(ours.values[row] ?? [])
    if (rival === undefined) return { ...rows[row], value }
    const beside = { name: rival.system.name, value: median(rival.values[row] ?? []) }
    return { ...rows[row], value, beside }
  })
  printMeasurements(`three managers and one worker, ${rounds} rounds`, measurements)
}

const nomad = findNomad()
if (nomad === undefined && rivalNames.includes('nomad')) {
  console.log('Nomad is skipped, because PATH has no "nomad" program. conda-forge has a package.')
}
const rivals = [swarm, nomad ?? []].flat().filter(({ name }) => rivalNames.includes(name))
const size = managerCount + 1
const lab = await openLab({ hosts: size * (1 + rivals.length) })
try {
  const ours = await form(skep, lab.hosts.slice(0, size))
  const subjects = [ours]
  for (const system of rivals) {
    const first = size * subjects.length
    subjects.push(await form(system, lab.hosts.slice(first, first + size)))
  }
  await Promise.all(subjects.map(measureFootprint))
  for (const how of ['unplug', 'kill'] as const) {
    for (const subject of subjects) {
      const count = subject === ours ? rounds : subject.system === swarm ? 1 : rounds / 3
      for (let round = 0; round < count; round++) await failOver(subject, how)
      const seconds = subject.values[how]?.map((value) => value.toFixed(2))
      console.log(`  ${rows[how].what}, ${subject.system.name}: ${seconds?.join(' ')}`)
    }
  }
  for (const rival of rivals.length === 0 ? [undefined] : subjects.slice(1)) report(ours, rival)
} finally {
  lab.close()
}
