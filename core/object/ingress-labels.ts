// Parses a service's `skep.ingress.*` labels into an ingress policy. Parsing and validation use the
// same table of labels. An update is therefore rejected if, and only if, the nodes would not
// understand its labels.

import { formatCidr, ipBits, parseCidr, parseIp, subnetOf } from '../base/address.ts'
import { notADuration, nsPerMs, readDuration } from '../base/time.ts'
import { defaultIngressPolicy, type IngressPolicy } from './ingress-policy.ts'
import type { Labels } from './meta.ts'

const ingressPrefix = 'skep.ingress.'
const trustedProxiesMax = 64
const clientConnectionsMax = 1_000_000

interface Rule {
  /** A description of the allowed values, for error messages. */
  readonly allowed: string
  /** Parses the label's value. Returns undefined if the value is invalid. */
  readonly parse: (text: string) => Partial<IngressPolicy> | undefined
}

const rules: Readonly<Record<string, Rule>> = {
  scope: {
    allowed: 'cluster or node',
    parse: (text) => (text === 'cluster' || text === 'node' ? { scope: text } : undefined),
  },
  prefer: {
    allowed: 'even or local',
    parse: (text) => (text === 'even' || text === 'local' ? { prefer: text } : undefined),
  },
  affinity: {
    allowed: 'none or client',
    parse: (text) => (text === 'none' || text === 'client' ? { affinity: text } : undefined),
  },
  'proxy-protocol': {
    allowed: 'none, v1 or v2',
    parse: (text) =>
      text === 'none' || text === 'v1' || text === 'v2' ? { proxyProtocol: text } : undefined,
  },
  'trusted-proxies': {
    allowed: `at most ${trustedProxiesMax} comma-separated addresses or networks, as in 10.1.0.0/16,192.0.2.7`,
    parse: parseNetworks,
  },
  'connect-timeout': {
    allowed: 'a duration from 100ms to 1m',
    parse: (text) => {
      const connectTimeoutMs = parseMs(text, { least: 100, most: 60_000 })
      return connectTimeoutMs === undefined ? undefined : { connectTimeoutMs }
    },
  },
  'idle-timeout': {
    allowed: 'a duration from 1s to 720h',
    parse: (text) => {
      const idleTimeoutMs = parseMs(text, { least: 1_000, most: 720 * 3_600_000 })
      return idleTimeoutMs === undefined ? undefined : { idleTimeoutMs }
    },
  },
  'drain-timeout': {
    allowed: 'a duration from 0s to 1h',
    parse: (text) => {
      const drainTimeoutMs = parseMs(text, { least: 0, most: 3_600_000 })
      return drainTimeoutMs === undefined ? undefined : { drainTimeoutMs }
    },
  },
  'client-connections-max': {
    allowed: `0 (no per-client limit) to ${clientConnectionsMax}`,
    parse: (text) =>
      /^\d{1,7}$/.test(text) && Number(text) <= clientConnectionsMax
        ? { clientConnectionsMax: Number(text) }
        : undefined,
  },
}

/**
 * Returns the policy fields that the labels set. Invalid labels are ignored here and reported by
 * `ingressLabelFaults`.
 */
export function ingressOverrides(labels: Labels): Partial<IngressPolicy> {
  let overrides: Partial<IngressPolicy> = {}
  for (const [name, text] of Object.entries(labels)) {
    if (name.startsWith(ingressPrefix))
      overrides = { ...overrides, ...ruleOf(name)?.parse(text.trim()) }
  }
  return overrides
}

/** Returns the complete ingress policy for these labels, including defaults. */
export function ingressPolicyOf(labels: Labels): IngressPolicy {
  return { ...defaultIngressPolicy, ...ingressOverrides(labels) }
}

/** Returns the names of all ingress labels. */
export function ingressLabels(): readonly string[] {
  return Object.keys(rules).map((each) => ingressPrefix + each)
}

/**
 * Returns an error message for each invalid `skep.ingress.*` label, with its value and the allowed
 * values.
 */
export function ingressLabelFaults(labels: Labels): readonly string[] {
  return Object.entries(labels).flatMap(([name, text]) => {
    if (!name.startsWith(ingressPrefix)) return []
    const rule = ruleOf(name)
    if (rule === undefined) {
      const known = ingressLabels().join(', ')
      return [`label ${name}=${text}: unknown option for published ports; the options are ${known}`]
    }
    if (rule.parse(text.trim()) !== undefined) return []
    const fault = `label ${name}=${text}: invalid value, expected ${rule.allowed}`
    const isMalformed = name.endsWith('-timeout') && readDuration(text.trim()) === undefined
    return [isMalformed ? `${fault}; ${notADuration(text)}` : fault]
  })
}

function ruleOf(label: string): Rule | undefined {
  const name = label.slice(ingressPrefix.length)
  return Object.hasOwn(rules, name) ? rules[name] : undefined
}

function parseNetworks(text: string): Partial<IngressPolicy> | undefined {
  const parts = text === '' ? [] : text.split(',')
  if (parts.length > trustedProxiesMax) return undefined
  const trustedProxies: string[] = []
  for (const part of parts) {
    const ip = parseIp(part.trim())
    const network = ip === undefined ? parseCidr(part.trim()) : { ip, prefix: ipBits(ip.version) }
    if (network === undefined) return undefined
    trustedProxies.push(formatCidr(subnetOf(network)))
  }
  return { trustedProxies }
}

function parseMs(
  text: string,
  { least, most }: { readonly least: number; readonly most: number },
): number | undefined {
  const ms = Math.round((readDuration(text) ?? Number.NaN) / nsPerMs)
  return ms >= least && ms <= most ? ms : undefined
}
