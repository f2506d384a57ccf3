// Detects which of the kernel features for overlay networks are available. Each feature is tried in
// a temporary network namespace, so nothing on the host changes.
//
// `missing` lists the required features that are unavailable, and `limited` lists optional features
// that are unavailable. Each entry is a message for the operator. The parts of nftables have no
// messages here, because the consequence of a missing part depends on the container runtime.

import { CodedError, hasCode } from '../../core/base/error.ts'
import { hasErrno } from '../native/ffi.ts'
import { steadyMs } from './clock.ts'
import { readTextIfAny } from './kernel-files.ts'
import { inNewNamespace } from './namespace.ts'
import { listFlows } from './netlink/conntrack.ts'
import { withNetlink } from './netlink/netlink.ts'
import {
  findMissingNftParts,
  isShortage,
  lackingFor,
  type NftPart,
  type NftUse,
} from './nft-parts.ts'
import { closeTap, openTap } from './tap.ts'

export interface LinuxFeatures {
  /** The reasons why this node cannot run overlay networks in full. The list is empty if it can. */
  readonly missing: readonly string[]
  /** The optional features that are degraded or unavailable. */
  readonly limited: readonly string[]
  /** True if the CPU has AES instructions, which make AES faster than ChaCha20. */
  readonly hasAes: boolean
  readonly hasIp6: boolean
  /** True if the node can connect its own containers with bridges and veth pairs. */
  readonly hasBridges: boolean
  /** The reason why there are no TAP devices, which carry the traffic between nodes. */
  readonly tapFault?: string
  /** The parts of nftables that the kernel lacks. The field is absent if they could not be tried. */
  readonly missingNftParts?: readonly NftPart[]
}

const noPermission =
  'no permission to configure networks: run the agent as root, or with CAP_NET_ADMIN and CAP_SYS_ADMIN'

/** A lack is probed again after this time, because a missing kernel module may be loaded later. */
const lackKeptMs = 10_000

let known: { readonly features: LinuxFeatures; readonly untilMs: number } | undefined

/** Returns the features. A probe blocks the calling thread for about 50 ms. */
export function linuxFeatures(): LinuxFeatures {
  if (known !== undefined && steadyMs() < known.untilMs) return known.features
  const features = probe()
  const { missing, limited, missingNftParts } = features
  // A probe that could not finish, for example for lack of descriptors, says nothing about the kernel.
  if (missingNftParts === undefined) return known?.features ?? features
  const isComplete = missing.length + limited.length + missingNftParts.length === 0
  known = { features, untilMs: isComplete ? Infinity : steadyMs() + lackKeptMs }
  return features
}

/** Reports whether this process can write the nftables rules for a purpose. */
export function hasNftFor(use: NftUse): boolean {
  const { missingNftParts } = linuxFeatures()
  return missingNftParts !== undefined && lackingFor(use, missingNftParts).length === 0
}

function probe(): LinuxFeatures {
  const facts = { hasAes: hasAes(), hasIp6: hasIp6() }
  const limited = facts.hasIp6 ? [] : ['no IPv6 (the kernel has none, or it is disabled)']
  const nothing = { ...facts, limited, hasBridges: false }
  try {
    return inNewNamespace(() => {
      const bridge = failureOf(tryBridge)
      // An EPERM of the TAP device does not count, because a device cgroup causes it too.
      if (hasErrno(bridge, 'EPERM')) return { ...nothing, missing: [noPermission] }
      const tap = failureOf(() => closeTap(openTap({ name: 'skep-probe', mtu: 1380 })))
      const flows = failureOf(listFlows)
      return {
        ...facts,
        missing: [...explain(tap, 'no TAP device'), ...explain(bridge, noBridge)],
        limited: [...explain(flows, noFlows), ...limited],
        hasBridges: bridge === undefined,
        ...(tap && { tapFault: tap.message }),
        missingNftParts: findMissingNftParts(),
      }
    })
  } catch (error) {
    if (!hasCode(error, 'internal', 'unavailable')) throw error
    const isForbidden = error.detail['name'] === 'EPERM'
    const why = `cannot probe the kernel in a new network namespace: ${error.message}`
    return { ...nothing, missing: [isForbidden ? noPermission : why] }
  }
}

const noBridge = 'cannot create a bridge with neighbor suppression (load the kernel module bridge)'
const noFlows =
  'connections to a stopped task are not reset (load the kernel module nf_conntrack_netlink)'

function explain(failure: CodedError | undefined, why: string): readonly string[] {
  return failure === undefined ? [] : [`${why}: ${failure.message}`]
}

function failureOf(act: () => void): CodedError | undefined {
  try {
    act()
    return undefined
  } catch (error) {
    if (isShortage(error) || !(error instanceof CodedError)) throw error
    return error
  }
}

function tryBridge(): void {
  withNetlink((netlink) => {
    const bridge = netlink.addBridge({ name: 'skep-probe-br', mac: '02:00:00:00:00:01' })
    netlink.addVeth({ name: 'skep-probe-0', peer: 'skep-probe-1', master: bridge.index })
    const port = netlink.link('skep-probe-0')
    if (port !== undefined) netlink.setBridgePort({ index: port.index, hasNeighborSuppress: true })
  })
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
