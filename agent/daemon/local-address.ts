// Resolves this machine's addresses from --listen-addr, --advertise-addr and --data-path-addr.

import { isIP } from 'node:net'
import type { HostPort } from '../../core/base/address.ts'
import { defined } from '../../core/base/defined.ts'
import { CodedError } from '../../core/base/error.ts'
import {
  formatHostPort,
  interfaceIn,
  parseAdvertised,
  parseHostPort,
  splitHostPort,
} from '../base/addresses.ts'
import { coveringAddress, isLoopbackHost, isWildcard } from '../base/machine-addresses.ts'
import type { AddressNotes } from '../keys/address-notes.ts'
import type { Addresses } from '../keys/identity.ts'
import { swarmTexts } from '../node/swarm-texts.ts'

/**
 * The addresses given in a request or command. If an address was not given, its field is absent or
 * is the empty string.
 */
export interface OwnAddressFlags {
  readonly listenAddress?: string
  readonly advertiseAddress?: string
  readonly dataPathAddress?: string
}

/** The address to listen on, and the addresses to advertise to other nodes. */
export interface OwnAddresses {
  readonly listenOn: string
  readonly advertise: HostPort
  readonly dataPath: string | undefined
  /** The interfaces that the request has named. The node follows their addresses. */
  readonly interfaces: AddressNotes
}

/**
 * Resolves the addresses of a request, with the daemon's flags as defaults. Throws `bad-request` with
 * Swarm's message.
 */
export function ownAddresses(request: OwnAddressFlags, configured: Addresses): OwnAddresses {
  const listenText = request.listenAddress || configured.listen
  const listen = localAddress(listenText, { refusal: swarmTexts.badListen })
  const usual = defaultAdvertise(configured, listen)
  // As in Docker, a node that listens on one address advertises that address by default.
  const isListenAdvertised =
    splitHostPort(configured.advertise).host === '' &&
    !(isWildcard(listen.host) || isLoopbackHost(listen.host) || listen.host === usual.host)
  const advertiseText = request.advertiseAddress || (isListenAdvertised ? listenText : '')
  const advertise = localAddress(advertiseText || formatHostPort(usual), {
    port: listen.port,
    refusal: swarmTexts.badAdvertise,
  })
  if (isWildcard(advertise.host)) {
    throw new CodedError('bad-request', `${swarmTexts.badAdvertise}: ${advertise.host}`)
  }
  const dataPath = request.dataPathAddress ? dataPathAddress(request.dataPathAddress) : undefined
  const interfaces = defined({
    advertiseInterface: interfaceIn(advertiseText),
    listenInterface: interfaceIn(request.listenAddress ?? ''),
    dataPathInterface: interfaceIn(request.dataPathAddress ?? ''),
  })
  const listenOn = coveringAddress(formatHostPort(listen), advertise.host)
  return { listenOn, advertise, dataPath, interfaces }
}

/**
 * Returns the default advertise address, which comes from the daemon's configuration. If the
 * configuration uses the same port for advertising and listening, the result has the port of
 * `listen` instead.
 */
function defaultAdvertise(configured: Addresses, listen: HostPort): HostPort {
  const { host, port } = parseAdvertised(configured.advertise)
  const isOwnPort = port === parseHostPort(configured.listen).port
  return { host, port: isOwnPort ? listen.port : port }
}

/** Resolves an IP address or interface name, which must not have a port. */
function dataPathAddress(text: string): string {
  // Port 1 is passed as the default. If the result has any other port, the text contained a port.
  const { host, port } = localAddress(text, { port: 1, refusal: swarmTexts.badDataPath })
  if (port === 1 && !isWildcard(host)) return host
  throw new CodedError('bad-request', `${swarmTexts.badDataPath}: ${text}`)
}

/** Resolves an IP address or interface name with an optional port. */
function localAddress(
  text: string,
  options: { readonly port?: number; readonly refusal: string },
): HostPort {
  try {
    const address = parseHostPort(text, options.port)
    if (isIP(address.host) !== 0) return address
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
  }
  throw new CodedError('bad-request', `${options.refusal}: ${text}`)
}
