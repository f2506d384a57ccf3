// Detects which of the kernel features for overlay networks are available. Each feature is tried in
// a temporary network namespace, so nothing on the host changes.
//
// `missing` lists the required features that are unavailable, and `limited` lists the optional
// features that are unavailable. Each entry is a message for the operator.

import { CodedError, hasCode } from '../../core/base/error.ts'
import { hasErrno } from '../native/ffi.ts'
import { readTextIfAny } from './kernel-files.ts'
import { inNewNamespace } from './namespace.ts'
import { listFlows } from './netlink/conntrack.ts'
import { Netlink } from './netlink/netlink.ts'
import { dnatToOneOf, transparentSocket } from './netlink/nft-match.ts'
import { type NftOperation, runNft } from './netlink/nftables.ts'
import { closeTap, openTap } from './tap.ts'

export interface LinuxFeatures {
  /** The reasons why this node cannot run overlay networks. The list is empty if it can. */
  readonly missing: readonly string[]
  /** The optional features that are degraded or unavailable. */
  readonly limited: readonly string[]
  /** True if the CPU has AES instructions, which make AES faster than ChaCha20. */
  readonly hasAes: boolean
  /**
   * True if nftables can implement service VIPs. Otherwise service names resolve to the tasks' own
   * addresses.
   */
  readonly hasNftables: boolean
  readonly hasIp6: boolean
}

const noPermission =
  'no permission to configure networks: run the agent as root, or with CAP_NET_ADMIN and CAP_SYS_ADMIN'

let known: LinuxFeatures | undefined

/**
 * Probes the features, which blocks the calling thread for about 50 ms. The result is cached only
 * if every feature is available, because a missing kernel module may be loaded later.
 */
export function linuxFeatures(): LinuxFeatures {
  const features = known ?? probe()
  if (features.missing.length + features.limited.length === 0) known = features
  return features
}

/** A probe for one feature. If `act` throws, the feature is unavailable and `why` is reported. */
interface FeatureProbe {
  readonly name: 'tun' | 'bridge' | 'nftables' | 'conntrack' | 'socket'
  readonly isNeeded: boolean
  readonly why: string
  readonly act: () => void
}

const tapName = 'skep-probe'
const bridgeName = 'skep-probe-br'

const trials: readonly FeatureProbe[] = [
  {
    name: 'tun',
    isNeeded: true,
    why: 'no TAP device',
    act: () => closeTap(openTap({ name: tapName, mtu: 1380 })),
  },
  {
    name: 'bridge',
    isNeeded: true,
    why: 'cannot create a bridge with neighbor suppression (load the kernel module bridge)',
    act: tryBridge,
  },
  {
    name: 'nftables',
    isNeeded: false,
    why: 'no service VIPs, so service names resolve to task addresses (load the kernel modules nft_nat, nft_numgen and nf_conntrack)',
    act: () => runNft(natOperations()),
  },
  {
    name: 'conntrack',
    isNeeded: false,
    why: 'connections to a stopped task are not reset (load the kernel module nf_conntrack_netlink)',
    act: () => listFlows(),
  },
  {
    name: 'socket',
    isNeeded: false,
    why: 'published ports cannot preserve client addresses (load the kernel module nft_socket)',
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
      return { ...nothing, missing: [noPermission] }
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
    return {
      ...nothing,
      missing: [isForbidden ? noPermission : `cannot create a network namespace: ${error.message}`],
    }
  }
}

interface Failure {
  readonly trial: FeatureProbe
  readonly error: CodedError
}

function failureOf(trial: FeatureProbe): readonly Failure[] {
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

/** Returns sample operations that use the same nftables features as a service's VIP. */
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

/** Returns sample operations that use the nftables features needed to preserve client addresses. */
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

/**
 * Reports whether the CPU has AES instructions. /proc/cpuinfo lists them under "flags" on x86-64
 * and "Features" on arm64.
 */
export function hasAes(): boolean {
  isAesThere ??= /^(flags|Features)\s*:.*\baes\b/m.test(readTextIfAny('/proc/cpuinfo'))
  return isAesThere
}

function hasIp6(): boolean {
  return readTextIfAny('/proc/sys/net/ipv6/conf/all/disable_ipv6').trim() === '0'
}
