// Chooses a task's addresses on its LANs immediately before its container starts. That cannot happen during
// the preparation, because the predecessor still has the addresses then. An engine accepts them only for a
// new container, so the prepared container is created again.

import { lanCandidates } from '../../../core/allocate/lan-addresses.ts'
import { plainAddress } from '../../../core/base/address.ts'
import { present } from '../../../core/base/assert.ts'
import { CodedError } from '../../../core/base/error.ts'
import { shellWord } from '../../../core/base/shell-word.ts'
import type { OverlayNetwork, OverlayState } from '../../../core/dispatch/overlay.ts'
import { fixedAddressesOf } from '../../../core/object/fixed-address.ts'
import type { LocalTask } from '../../../core/object/host-access.ts'
import type { LanPlace, LanSettings } from '../../../core/object/lan.ts'
import { lanDriver, lanSettingsOf } from '../../../core/object/lan.ts'
import { pullPolicyLabel } from '../../../core/object/pull-policy.ts'
import type { Task } from '../../../core/object/task.ts'
import { formatTaskFailure } from '../../../core/object/task-failure.ts'
import { formatTaskWait } from '../../../core/object/task-wait.ts'
import { parseNetworkSpec } from '../../../core/spec/network-json.ts'
import { validateNetwork } from '../../../core/spec/validate.ts'
import { withNetlink } from '../../../net/linux/netlink/netlink.ts'
import type { Clock } from '../../base/clock.ts'
import type { Executor } from '../../containers/executor.ts'
import { canBeParent } from '../node-network.ts'
import type { AddressClaim } from './address-claim.ts'
import { claimAddress } from './address-claim.ts'

export interface LanStart {
  readonly task: LocalTask
  /** The task's macvlan networks. */
  readonly networks: readonly OverlayNetwork[]
  /** Returns all tasks of this node, with their local status. */
  readonly local: () => readonly Task[]
  readonly overlay: () => OverlayState
  readonly isAgain: boolean
  readonly executor: Executor
  readonly clock: Clock
  readonly signal: AbortSignal
  /** Receives the reason for a wait, and '' when that wait ends. */
  readonly onWait: (reason: string) => void
}

const retryMs = 2_000
/** A predecessor releases its address sooner. A task that then fails can pause or undo its update. */
const conflictsMax = 4

/** `subject` follows the words "waits for". A conflict may be the service's fault, unlike a missing cable. */
interface LanObstacle {
  readonly subject: string
  readonly isConflict: boolean
}

/** Runs `start` when the container has free addresses. Throws `conflict` or `failed-precondition`. */
export async function withLanAddresses<T>(plan: LanStart, start: () => Promise<T>): Promise<T> {
  const { task, isAgain, executor, clock, signal, onWait } = plan
  const { state } = await executor.health(task.id, signal)
  if (state !== (isAgain ? 'ended' : 'created')) return start()
  let conflictCount = 0
  for (let hasWaited = false; ; hasWaited = true) {
    const releases: (() => void)[] = []
    try {
      const lans = await claimAll(plan, releases)
      if (!('subject' in lans)) {
        if (hasWaited) onWait('')
        if (!isAgain) await recreate({ ...task, lans }, plan)
        return await start()
      }
      conflictCount = lans.isConflict ? conflictCount + 1 : 0
      if (conflictCount > conflictsMax)
        throw new CodedError(
          'conflict',
          formatTaskFailure({ type: 'start', reason: `the task needs ${lans.subject}` }),
        )
      onWait(formatTaskWait({ type: 'other', subject: lans.subject }))
    } finally {
      for (const release of releases) release()
    }
    await clock.sleep(retryMs, signal)
  }
}

async function recreate(task: LocalTask, { executor, signal }: LanStart): Promise<void> {
  // The service is down at this point, so it must not wait for a registry again.
  const policy = task.serviceLabels[pullPolicyLabel] === 'never' ? 'never' : 'missing'
  await executor.remove(task.id, signal)
  await executor.prepare(
    { ...task, serviceLabels: { ...task.serviceLabels, [pullPolicyLabel]: policy } },
    signal,
  )
}

/** Returns the task's places, or an obstacle. Each claim adds its release to `releases`. */
async function claimAll(
  plan: LanStart,
  releases: (() => void)[],
): Promise<readonly LanPlace[] | LanObstacle> {
  const { task, isAgain } = plan
  const places: LanPlace[] = []
  for (const network of plan.networks) {
    const { id: networkId, name } = network
    const { parent, pools } = await settingsOf(network, plan)
    const fault = parentFault(parent)
    if (fault !== undefined)
      return {
        subject: `the interface ${parent} of network ${name}, which ${fault}`,
        isConflict: false,
      }
    const addresses: string[] = []
    for (const pool of pools) {
      const services = [...(plan.overlay().networks.get(networkId)?.services.values() ?? [])]
      const all = lanCandidates(task, { networkId, pool, services }, plan.local())
      const claim = await claimFirst(isAgain ? all.slice(0, 1) : all, parent, plan)
      if (claim.type === 'taken') {
        const subject =
          all.length === 1
            ? `the address ${all[0]} on ${parent}, which ${claim.user} uses: choose another address for one of them${task.slot === 0 ? ', and run this service on only one node of each LAN, because two nodes take the address if their LAN is split' : ''}`
            : `a free address in ${pool.range ?? pool.subnet} on ${parent}: give network ${name} another IP range`
        return { subject, isConflict: true }
      }
      releases.push(claim.release)
      addresses.push(claim.address)
    }
    places.push({ networkId, name, parent, pools, addresses })
  }
  const given = [...places, ...task.networks].flatMap(({ addresses }) =>
    addresses.map(plainAddress),
  )
  const stray = fixedAddressesOf(task.serviceLabels).find((address) => !given.includes(address))
  if (stray === undefined) return places
  const subnets = places.flatMap(({ pools }) => pools.map(({ subnet }) => subnet)).join(', ')
  throw new CodedError(
    'failed-precondition',
    `the fixed address ${stray} is not on this node's LAN: use an address in ${subnets}`,
  )
}

async function claimFirst(
  candidates: readonly string[],
  parent: string,
  { clock, signal }: LanStart,
): Promise<AddressClaim & { readonly address: string }> {
  // No probe reaches the parent itself.
  const own = withNetlink((netlink) => netlink.addresses()).map(({ cidr }) => plainAddress(cidr))
  let user = 'the node itself'
  for (const address of candidates.filter((each) => !own.includes(each))) {
    const claim = await claimAddress({ parent, address }, clock, signal)
    if (claim.type === 'held') return { ...claim, address }
    user = claim.user
  }
  return { type: 'taken', user, address: '' }
}

/** Without a carrier, a probe would prove nothing. */
function parentFault(parent: string): string | undefined {
  const link = withNetlink((netlink) => netlink.link(parent))
  if (link === undefined) return 'does not exist: create it, or choose another parent'
  if (!canBeParent(link)) return 'is wireless or part of a bridge or bond: choose another parent'
  return link.hasCarrier ? undefined : 'is not connected: check its cable'
}

async function settingsOf(
  { name, lan }: OverlayNetwork,
  { executor, signal }: LanStart,
): Promise<LanSettings> {
  const source = present(lan, 'a macvlan network')
  if (!('configFrom' in source)) return source
  const config = await executor.networkConfig(source.configFrom, signal)
  const refusal = (problem: string): CodedError =>
    new CodedError(
      'failed-precondition',
      `network ${name} takes its settings from ${source.configFrom}, ${problem}`,
    )
  if (config === undefined)
    throw refusal(
      `which this node lacks: run "agent node exec NODE agent network create --config-only --subnet CIDR --opt parent=INTERFACE ${shellWord(source.configFrom)}"`,
    )
  try {
    const { IPAM, Options, EnableIPv6 } = config
    const spec = parseNetworkSpec({ Name: name, Driver: lanDriver, IPAM, Options, EnableIPv6 })
    validateNetwork(spec)
    return lanSettingsOf(spec)
  } catch (error) {
    throw error instanceof CodedError ? refusal(`which is invalid: ${error.message}`) : error
  }
}
