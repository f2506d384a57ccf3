// What this kernel lets us do for overlay networks: not asked but tried, in a network namespace that
// is made for it and gone afterwards. Nothing on the host changes.
//
// `missing` names what an overlay cannot do without; `limited` what costs something else. Each is a
// sentence that says what to do.

import { CodedError, hasCode } from '../../core/base/error.ts'
import { hasErrno } from '../native/ffi.ts'
import { inNewNamespace } from './namespace.ts'
import { listFlows } from './netlink/conntrack.ts'
import { Netlink } from './netlink/netlink.ts'
import { dnatToOneOf, transparentSocket } from './netlink/nft-match.ts'
import { type NftOperation, runNft } from './netlink/nftables.ts'
import { closeTap, openTap } from './tap.ts'
import { readTextIfAny } from './text-file.ts'

export interface LinuxFeatures {
  /** Why this node cannot have overlay networks; empty: it can. */
  readonly missing: readonly string[]
  /** What works in a lesser way, or not at all, beside it. */
  readonly limited: readonly string[]
  /** The processor has instructions for AES: then it is faster than ChaCha20. */
  readonly hasAes: boolean
  /** Service VIPs by nftables; without, names are answered with the tasks' own addresses. */
  readonly hasNftables: boolean
  readonly hasIp6: boolean
}

const noRight =
  'no right to change networks: run the agent as root, or with CAP_NET_ADMIN and CAP_SYS_ADMIN'

let known: LinuxFeatures | undefined

/**
 * Tries them, some 50 ms on the calling thread; what lacks nothing is remembered, and what lacks
 * something is tried again when asked again, for a module may have been loaded meanwhile.
 */
export function linuxFeatures(): LinuxFeatures {
  const features = known ?? probe()
  if (features.missing.length + features.limited.length === 0) known = features
  return features
}

/** One thing to try: a failure says what is not there. */
interface Trial {
  readonly name: 'tun' | 'bridge' | 'nftables' | 'conntrack' | 'socket'
  readonly isNeeded: boolean
  readonly why: string
  readonly act: () => void
}

const tapName = 'skep-probe'
const bridgeName = 'skep-probe-br'

const trials: readonly Trial[] = [
  {
    name: 'tun',
    isNeeded: true,
    why: 'no TAP device',
    act: () => closeTap(openTap({ name: tapName, mtu: 1380 })),
  },
  {
    name: 'bridge',
    isNeeded: true,
    why: 'no bridge that answers for its neighbours (load the kernel module bridge)',
    act: tryBridge,
  },
  {
    name: 'nftables',
    isNeeded: false,
    why: 'no service VIPs, names lead to tasks (kernel modules nft_nat, nft_numgen, nf_conntrack)',
    act: () => runNft(natOperations()),
  },
  {
    name: 'conntrack',
    isNeeded: false,
    why: 'flows stay with a task that is gone until they end (kernel module nf_conntrack_netlink)',
    act: () => listFlows(),
  },
  {
    name: 'socket',
    isNeeded: false,
    why: "clients' addresses are not kept on published ports (kernel module nft_socket)",
    act: () => runNft(socketOperations()),
  },
]

function probe(): LinuxFeatures {
  const facts = { hasAes: hasAes(), hasIp6: hasIp6() }
  const limited = facts.hasIp6 ? [] : ['no IPv6 (the kernel has none, or it is disabled)']
  const nothing = { ...facts, limited, hasNftables: false }
  try {
    const failed = inNewNamespace(() => trials.flatMap(failureOf))
    if (failed.some((one) => hasErrno(one.error, 'EPERM')))
      return { ...nothing, missing: [noRight] }
    const texts = (isNeeded: boolean): readonly string[] =>
      failed
        .filter((one) => one.trial.isNeeded === isNeeded)
        .map((one) => `${one.trial.why}: ${one.error.message}`)
    return {
      ...facts,
      missing: texts(true),
      limited: [...texts(false), ...limited],
      hasNftables: !failed.some((one) => one.trial.name === 'nftables'),
    }
  } catch (error) {
    if (!hasCode(error, 'internal', 'unavailable')) throw error
    const isForbidden = error.detail['name'] === 'EPERM'
    return { ...nothing, missing: [isForbidden ? noRight : `no namespaces: ${error.message}`] }
  }
}

interface Failure {
  readonly trial: Trial
  readonly error: CodedError
}

function failureOf(trial: Trial): readonly Failure[] {
  try {
    trial.act()
    return []
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    return [{ trial, error }]
  }
}

function tryBridge(): void {
  const netlink = new Netlink()
  try {
    const bridge = netlink.addBridge({ name: bridgeName, mac: '02:00:00:00:00:01' })
    netlink.addVeth({ name: 'skep-probe-0', peer: 'skep-probe-1', master: bridge.index })
    const port = netlink.link('skep-probe-0')
    if (port !== undefined) netlink.setBridgePort({ index: port.index, hasNeighborSuppress: true })
  } finally {
    netlink.close()
  }
}

/** What a service's VIP is made of. */
function natOperations(): readonly NftOperation[] {
  const table = { family: 'ip', table: 'skep-probe' } as const
  const base = { type: 'nat', hook: 'output', priority: -105 } as const
  const expressions = dnatToOneOf({ map: 'tasks', count: 2, version: 4 })
  return [
    { type: 'add-table', ...table },
    { type: 'add-chain', ...table, chain: 'out', base },
    { type: 'add-set', ...table, set: 'tasks', key: ['number'], data: ['ipv4'] },
    { type: 'add-rule', ...table, chain: 'out', expressions },
  ]
}

/** What keeps a client's address on its way back. */
function socketOperations(): readonly NftOperation[] {
  const table = { family: 'inet', table: 'skep-probe' } as const
  const base = { type: 'filter', hook: 'prerouting', priority: -150 } as const
  return [
    { type: 'add-table', ...table },
    { type: 'add-chain', ...table, chain: 'pre', base },
    { type: 'add-rule', ...table, chain: 'pre', expressions: transparentSocket },
  ]
}

let isAesThere: boolean | undefined

/** Whether the processor itself speaks AES. x86-64 says "flags", arm64 "Features". */
export function hasAes(): boolean {
  isAesThere ??= /^(flags|Features)\s*:.*\baes\b/m.test(readTextIfAny('/proc/cpuinfo'))
  return isAesThere
}

function hasIp6(): boolean {
  return readTextIfAny('/proc/sys/net/ipv6/conf/all/disable_ipv6').trim() === '0'
}
