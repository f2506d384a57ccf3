// Implements `agent reconnect`, which tells a node where its managers are. The addresses are saved
// first, so that the search (manager-search.ts) keeps trying them, even after a restart.

import { parseNodeAddress } from '../../core/base/address.ts'
import { CodedError } from '../../core/base/error.ts'
import type { Reconnect } from '../../core/spec/cluster-json.ts'
import { type Address, formatAddress } from '../../net/cluster/tcp.ts'
import { joinPort, parseJoinToken } from '../../net/secure/join-token.ts'
import { splitHostPort } from '../base/addresses.ts'
import type { Clock } from '../base/clock.ts'
import { contactsMax, withContacts } from '../keys/address-notes.ts'
import type { NodeIdentity } from '../keys/identity.ts'
import type { Trust } from '../keys/trust.ts'
import { httpsAddressesOf } from './https-address.ts'
import type { HttpsPath } from './https-path.ts'
import type { ManagerSearch } from './manager-search.ts'
import type { AddressResult, Reconnection } from './requests.ts'

export interface ReconnectParts {
  readonly identity: () => NodeIdentity
  readonly changeIdentity: (change: (identity: NodeIdentity) => NodeIdentity) => Promise<void>
  readonly https: Pick<HttpsPath, 'proxy' | 'setProxy' | 'contacts'>
  readonly search: Pick<ManagerSearch, 'visit'>
  readonly trust: Pick<Trust, 'managers'>
  readonly isConnected: () => boolean
  readonly isLocked: () => boolean
  readonly clock: Pick<Clock, 'steadyMs' | 'sleep'>
}

/** How long the command waits for a session. This is enough for an election on a slow machine. */
const connectMsMax = 20_000
/** A manager that was demoted meanwhile is refused at first, and then connects as a worker. */
const refusedMsMax = 6_000
const pollMs = 50

/**
 * Contacts the targets, which are addresses or join tokens, and waits until the node is connected.
 * Throws `bad-request` for an invalid target.
 */
export async function reconnect(
  { addresses: targets, proxy }: Reconnect,
  parts: ReconnectParts,
): Promise<Reconnection> {
  const { isConnected, clock } = parts
  const known = proxy === undefined ? [] : parts.https.contacts.map(formatAddress)
  const addresses = parseTargets(targets.length > 0 ? targets : known, defaultPort(parts))
  const tunnels = httpsAddressesOf(addresses, proxy ?? parts.https.proxy, { isRequired: !!proxy })
  const examineAll = async (): Promise<readonly AddressResult[]> => {
    // A new proxy must show that it works, because it replaces one that may.
    const direct = await Promise.all((proxy ? [] : addresses).map((each) => examine(each, parts)))
    if (direct.some(({ type }) => type !== 'no-response')) return direct
    return [...direct, ...(await Promise.all(tunnels.map((each) => examine(each, parts))))]
  }
  const results = await examineAll()
  const has = (type: AddressResult['type']): boolean => results.some((each) => each.type === type)
  if (proxy !== undefined && (has('manager') || has('refused'))) parts.https.setProxy(proxy)
  // An address that has not responded is kept too, because its manager may still be starting.
  const useful = results.filter(({ type }) => type !== 'other-cluster' && type !== 'self')
  const contacts = useful.map(({ address }) => address).filter((text) => parseNodeAddress(text))
  await parts.changeIdentity((identity) => ({
    ...identity,
    addressNotes: withContacts(identity.addressNotes, contacts),
  }))
  const waitMs = has('manager') ? connectMsMax : has('refused') ? refusedMsMax : 0
  const deadlineMs = clock.steadyMs() + waitMs
  while (!isConnected() && !parts.isLocked() && clock.steadyMs() < deadlineMs) {
    await clock.sleep(pollMs)
  }
  const latest = has('refused') && isConnected() ? await examineAll() : results
  return { results: latest, isConnected: isConnected(), isLocked: parts.isLocked() }
}

/** Parses addresses and join tokens into distinct addresses. Throws `bad-request`. */
export function parseTargets(targets: readonly string[], port: number): readonly Address[] {
  const all = targets.flatMap((text) =>
    /^\s*SWMTKN/i.test(text) ? parseJoinToken(text).addresses : [parseTarget(text, port)],
  )
  const addresses = [...new Map(all.map((each) => [formatAddress(each), each])).values()]
  if (addresses.length === 0) {
    const problem =
      targets.length === 0 ? 'no address was given' : 'this join token contains no manager address'
    throw new CodedError(
      'bad-request',
      `${problem}; specify one, as in "agent reconnect HOST:${port}"`,
    )
  }
  if (addresses.length <= contactsMax) return addresses
  const text = `${addresses.length} addresses were given, but the limit is ${contactsMax}; specify only the addresses of managers`
  throw new CodedError('bad-request', text)
}

function parseTarget(text: string, port: number): Address {
  const address = [text, `${text}:${port}`, `[${text}]:${port}`]
    .map((each) => parseNodeAddress(each))
    .find((each) => each !== undefined)
  if (address !== undefined && !/^[0.:]+$/.test(address.host)) return address
  throw new CodedError(
    'bad-request',
    `invalid manager address "${text.slice(0, 300)}": must be HOST, HOST:PORT with a port from 1 to 65535, or a join token`,
  )
}

/** Returns the port on which the managers listened so far, if they agree, and otherwise 2377. */
function defaultPort({ trust }: ReconnectParts): number {
  const addresses = trust.managers().flatMap(({ managerAddress }) => managerAddress ?? [])
  const [port, ...others] = new Set(addresses.map((text) => splitHostPort(text).port))
  return port === undefined || others.length > 0 ? joinPort : port
}

async function examine(to: Address, parts: ReconnectParts): Promise<AddressResult> {
  const address = formatAddress(to)
  try {
    const { nodeId, role } = await parts.search.visit(to)
    if (nodeId === parts.identity().nodeId) return { type: 'self', address, detail: '' }
    // A locked manager presents its worker certificate.
    const isManager = role === 'manager' || parts.trust.managers().some(({ id }) => id === nodeId)
    return { type: isManager ? 'manager' : 'worker', address, detail: nodeId }
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    return { type: classifyFailure(error), address, detail: error.message }
  }
}

function classifyFailure({ code, detail }: CodedError): AddressResult['type'] {
  if (detail['isOtherCluster'] === true) return 'other-cluster'
  return code === 'not-a-member' || code === 'permission-denied' ? 'refused' : 'no-response'
}
