// Defines the requests and results for attaching a standalone container to an overlay network
// through the engine's API.

import type { NetworkId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import { list, number, record, text } from '../../core/base/loose-json.ts'

/** A request for a network endpoint, made before its container is created. */
export interface EndpointRequest {
  /** The ID or name of the network. */
  readonly network: string
  /** The container's name, or '' if it has none yet. */
  readonly name: string
  readonly aliases: readonly string[]
  /** The addresses that the user requested. If the list is empty, any address may be assigned. */
  readonly wanted: readonly string[]
}

export interface ConnectRequest {
  readonly networkId: NetworkId
  /** The ID or name of the container. */
  readonly container: string
  /** The EndpointConfig that the client sent. */
  readonly config: object
}

export interface DisconnectRequest {
  readonly networkId: NetworkId
  readonly container: string
  readonly isForced: boolean
}

export interface ConnectedEndpoint {
  /** The ID that the container engine uses for the network. */
  readonly engineId: string
  /** The name that the container engine uses for the network. */
  readonly name?: string
  /** The address at which the agent serves DNS on this network. */
  readonly gateway?: string
  /** The addresses without prefix length, IPv4 first. */
  readonly addresses: readonly string[]
  readonly mac: string | undefined
  /**
   * Reports the outcome. Pass the container that the engine connected, or undefined if the engine
   * rejected the request.
   */
  readonly settle: (container: { readonly id: string } | undefined) => Promise<void>
}

/** Extracts the aliases and addresses from an EndpointConfig. The engine validates the rest. */
export function readEndpointConfig(config: object): Pick<EndpointRequest, 'aliases' | 'wanted'> {
  const fields = record(config)
  const ipam = record(fields['IPAMConfig'])
  const texts = (values: readonly unknown[]): readonly string[] =>
    values.map(text).filter((value) => value !== '')
  return {
    aliases: texts(list(fields['Aliases'])),
    wanted: texts([ipam['IPv4Address'], ipam['IPv6Address']]),
  }
}

/** Returns the fields of an EndpointConfig that the embedded runtime ignores. */
export function discardedSettings(config: unknown): readonly string[] {
  const fields = record(config)
  return Object.entries({
    LinkLocalIPs: list(record(fields['IPAMConfig'])['LinkLocalIPs']).length > 0,
    GwPriority: number(fields['GwPriority']) !== 0,
    DriverOpts: Object.keys(record(fields['DriverOpts'])).length > 0,
    Links: list(fields['Links']).length > 0,
  }).flatMap(([name, isAsked]) => (isAsked ? [name] : []))
}

/** Logs the ignored fields, because the response to a connect request cannot contain warnings. */
export function logDiscardedSettings(
  log: Log,
  { container, settings }: { readonly container: string; readonly settings: unknown },
): void {
  const fields = discardedSettings(settings).join(',')
  if (fields !== '') log('warn', 'container.endpoint-settings-discarded', { container, fields })
}
