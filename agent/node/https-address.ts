// Builds the address at which a worker reaches the managers through HTTPS. The code of that path is
// loaded at the first attempt to use it.

import { CodedError } from '../../core/base/error.ts'
import type { NodeId } from '../../core/base/id.ts'
import { encodeText } from '../../core/base/text.ts'
import { isNodeDomain, nodeDomainPath } from '../../core/object/domains/node-domain.ts'
import { withDeadline } from '../../net/base/abort.ts'
import { type Address, tune } from '../../net/cluster/tcp.ts'
import { sha256 } from '../../net/secure/crypto.ts'
import { systemClock as clock } from '../base/clock.ts'
import { proxyCharactersMax } from '../keys/address-notes.ts'
import { parseProxy, proxyHelpFor } from '../outbound/proxy-rules.ts'

/** The streams that https-gate.ts and overlay-bridges.ts open. */
export const httpsKinds = { forward: 'https.forward', overlay: 'https.overlay' }

/** This covers a name lookup and five round trips of a satellite link, and ends before a join does. */
const dialMsMax = 10_000

export function httpsAddress(domain: string, proxy: string | undefined): Address {
  const tunnel: Address['tunnel'] = async ({ nodeId, signal }) => {
    const { dialWebSocket } = await import('../outbound/web-socket.ts')
    const url = new URL(
      `https://${domain}${nodeDomainPath}${nodeId ? `?to=${aliasOf(nodeId)}` : ''}`,
    )
    const reason = new CodedError('timeout', `no response within ${dialMsMax / 1_000} s`)
    const dialed = await withDeadline({ clock, timeoutMs: dialMsMax, reason }, (deadline) =>
      dialWebSocket(url, { proxy: readProxy(proxy), signal: AbortSignal.any([signal, deadline]) }),
    )
    tune(dialed.socket)
    return dialed
  }
  return { host: domain, port: 443, tunnel }
}

/** Returns the HTTPS addresses that the hosts with DNS names may have. Throws `bad-request` if a required one is missing. */
export function httpsAddressesOf(
  known: readonly Address[],
  proxy: string | undefined,
  { isRequired }: { readonly isRequired: boolean },
): readonly Address[] {
  const names = [...new Set(known.map(({ host }) => host))].filter(isNodeDomain)
  readProxy(proxy)
  if (!isRequired || names.length > 0) return names.map((name) => httpsAddress(name, proxy))
  const text =
    '--proxy needs the DNS name of the managers: set it with "agent swarm update --node-domain NAME" on a manager, and add that name to this command'
  throw new CodedError('bad-request', text)
}

/** Names the manager that a worker wants, without showing its ID to a firewall. */
export function aliasOf(nodeId: NodeId): string {
  return Buffer.from(sha256(encodeText(nodeId))).toString('hex', 0, 8)
}

/** Throws `bad-request`. */
function readProxy(text: string | undefined): URL | undefined {
  if (!text) return undefined
  const proxy = text.length > proxyCharactersMax ? undefined : parseProxy(text)
  // A password with an unescaped slash makes the rest of the text a path.
  if (proxy?.protocol === 'http:' && /^[^/]*\/\/[^/]*\/$/.test(proxy.href)) return proxy
  const shown = text.replace(/^(\w+:\/\/)?.*@/s, '$1').slice(0, 200)
  const problem = `invalid proxy ${shown}: use http://HOST:PORT or http://USER:PASSWORD@HOST:PORT, with at most ${proxyCharactersMax} characters`
  throw new CodedError('bad-request', problem + proxyHelpFor(text))
}
