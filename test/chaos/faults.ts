// The faults that happen to machines. Each fault returns its repair, which is what the owner of the
// site would do without logging in: restore the power, plug in the cable, free the disk or let NTP
// set the clock. New addresses stay.

import { copyDisk } from './disk.ts'
import type { Machine } from './machine.ts'
import { awaitRecovery } from './recovery.ts'
import { inParallel, pick, type Site } from './site.ts'

export interface FaultContext {
  readonly site: Site
  readonly victim: Machine
  /** A random number from 0 to 1 that selects the variant of the fault. */
  readonly choice: number
}

export type Repair = () => Promise<void> | void

export interface Fault {
  /**
   * A fault with the scope 'site' involves several machines, and is the only fault of its round.
   * The scope 'node' selects the leader more often than the other nodes.
   */
  readonly scope: 'node' | 'leader' | 'site'
  /** The time after which `agent status` must report the fault, if the fault lasts. */
  readonly alarmMs?: number
  readonly inject: (context: FaultContext) => Promise<Repair | undefined>
}

/** A silent node or a clone is noticed within about 3 seconds. The rest is a margin for a busy machine. */
const silenceMs = 20_000
/** An agent that announces its stop gets a grace period of about a minute. */
const announcedMs = 90_000
/** A wrong clock is noticed by periodic checks. */
const noticeMs = 60_000
const hourMinutes = 60
const dayMinutes = 24 * hourMinutes
const subnets = ['10.99.0', '192.168.50', '172.29.7']

export const faults = {
  'power-cut': { scope: 'node', alarmMs: silenceMs, inject: cutPower },
  'leader-power-cut': { scope: 'leader', alarmMs: silenceMs, inject: cutPower },
  'site-power-cut': {
    scope: 'site',
    inject: async ({ site }) => {
      await inParallel(site.machines, (machine) => machine.cutPower())
      return () => inParallel(site.machines, (machine) => machine.boot())
    },
  },
  reboot: {
    scope: 'node',
    alarmMs: announcedMs,
    inject: async ({ victim }) => {
      await victim.shutDown()
      return () => victim.boot()
    },
  },
  restart: {
    scope: 'node',
    alarmMs: announcedMs,
    inject: async ({ victim }) => {
      await victim.stopAgent()
      return () => victim.startAgent()
    },
  },
  kill: {
    scope: 'node',
    alarmMs: silenceMs,
    inject: async (context) => {
      const { victim } = context
      await victim.killAgent()
      await includeTraffic(context, 'KILL')
      return () => victim.startAgent()
    },
  },
  freeze: {
    scope: 'node',
    alarmMs: silenceMs,
    inject: async (context) => {
      const { victim } = context
      victim.freezeAgent()
      await includeTraffic(context, 'STOP')
      return async () => {
        await victim.signalTraffic('CONT')
        victim.thawAgent()
      }
    },
  },
  'cable-cut': {
    scope: 'node',
    alarmMs: silenceMs,
    inject: async ({ victim }) => {
      victim.host.cut()
      return () => victim.host.repair()
    },
  },
  'clock-forward': { scope: 'node', alarmMs: noticeMs, inject: (context) => stepClock(context, 1) },
  'clock-back': { scope: 'node', alarmMs: noticeMs, inject: (context) => stepClock(context, -1) },
  'boot-1970': { scope: 'node', alarmMs: noticeMs, inject: ({ victim }) => bootIn1970([victim]) },
  'site-boot-1970': { scope: 'site', inject: ({ site }) => bootIn1970(site.machines) },
  lease: {
    scope: 'node',
    inject: (context) => {
      const { site, victim, choice } = context
      return readdress(context, new Map([[victim, pick(freeAddresses(site), choice)]]))
    },
  },
  exchange: {
    scope: 'site',
    inject: (context) => {
      const { site, victim, choice } = context
      const other = pick(
        site.managers.filter((each) => each !== victim),
        choice,
      )
      return readdress(
        context,
        new Map([
          [victim, other.address],
          [other, victim.address],
        ]),
      )
    },
  },
  subnet: { scope: 'site', inject: replaceRouter },
  'full-disk': {
    scope: 'node',
    inject: async ({ victim }) => {
      await victim.fillDisk()
      return () => victim.freeDisk()
    },
  },
  clone: { scope: 'site', alarmMs: silenceMs, inject: bootClone },
} satisfies Readonly<Record<string, Fault>>

export type FaultKind = keyof typeof faults

async function cutPower({ victim }: FaultContext): Promise<Repair> {
  await victim.cutPower()
  return () => victim.boot()
}

/** The ports outlive their agent. In half of the cases, the fault therefore closes or pauses them too. */
async function includeTraffic(
  { site, victim, choice }: FaultContext,
  signal: 'KILL' | 'STOP',
): Promise<void> {
  if (choice < 0.5) return
  const pids = await victim.signalTraffic(signal)
  site.say(`  SIG${signal} also reaches the traffic processes on ${victim.name} (${pids.length})`)
}

async function stepClock({ site, victim, choice }: FaultContext, sign: 1 | -1): Promise<Repair> {
  const minutes = sign * pick([3 * hourMinutes, 400 * dayMinutes, 3650 * dayMinutes], choice)
  site.say(`  the clock of ${victim.name} is off by ${minutes / hourMinutes} hours`)
  await victim.setClock(minutes)
  return () => victim.setClock(0)
}

/** Cuts the power of machines that have no clock battery, and boots them again. */
async function bootIn1970(machines: readonly Machine[]): Promise<Repair> {
  await inParallel(machines, async (machine) => {
    await machine.cutPower()
    await machine.setClock(1 - Math.floor(Date.now() / 60_000))
    await machine.boot()
  })
  return () => inParallel(machines, (machine) => machine.setClock(0))
}

/** Changes addresses while the agents run or, in one of four cases, during a power cut. */
async function readdress(
  { site, choice }: FaultContext,
  addresses: ReadonlyMap<Machine, string>,
): Promise<Repair | undefined> {
  const machines = [...addresses.keys()]
  const isOff = Math.floor(choice * 1000) % 4 === 3
  const changes = [...addresses].map(([{ name }, address]) => `${name} gets ${address}`)
  site.say(`  ${changes.join(', ')}${isOff ? ' during a power cut' : ''}`)
  if (isOff) await inParallel(machines, (machine) => machine.cutPower())
  await inParallel(machines, (machine) => machine.lease(addresses.get(machine) ?? machine.address))
  return isOff ? () => inParallel(machines, (machine) => machine.boot()) : undefined
}

async function replaceRouter(context: FaultContext): Promise<Repair | undefined> {
  const { site, choice } = context
  const subnet = pick(
    subnets.filter((each) => each !== subnetOf(site)),
    choice,
  )
  await site.lab.runOnSwitch(['ip', 'address', 'replace', `${subnet}.1/24`, 'dev', 'br0'])
  const first = 20 + Math.floor(choice * 200)
  const addresses = site.machines.map((each, at) => [each, `${subnet}.${first + at}`] as const)
  return readdress(context, new Map(addresses))
}

/** Copies the victim's disk while the victim is off, and boots the copy once the victim is back. */
async function bootClone({ site, victim, choice }: FaultContext): Promise<Repair> {
  await victim.shutDown()
  await copyDisk(victim.image, site.spare.image)
  await victim.boot()
  await awaitRecovery(site)
  await site.spare.lease(pick(freeAddresses(site), choice))
  site.say(`  the copy of ${victim.name} boots on ${site.spare.name} at ${site.spare.address}`)
  await site.spare.boot()
  return () => site.spare.cutPower()
}

function subnetOf(site: Site): string {
  return pick(site.machines, 0).address.replace(/\.\d+$/, '')
}

function freeAddresses(site: Site): readonly string[] {
  const all = Array.from({ length: 200 }, (_, index) => `${subnetOf(site)}.${20 + index}`)
  return all.filter((address) => site.machines.every((each) => each.address !== address))
}
