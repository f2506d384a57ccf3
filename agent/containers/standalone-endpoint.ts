// A standalone container's place on a network of the cluster: what a client of the engine's API asks for,
// and what the cluster gives.

import type { NetworkId } from '../../core/base/id.ts'
import type { Log } from '../../core/base/log-record.ts'
import { list, number, record, text } from '../../core/base/loose-json.ts'

/** What is asked for a container that is to be made. */
export interface EndpointRequest {
  /** Id or name of the network. */
  readonly network: string
  /** Name of the container; '' if it has none yet. */
  readonly name: string
  readonly aliases: readonly string[]
  /** Addresses that its owner wants; none: any. */
  readonly wanted: readonly string[]
}

export interface ConnectRequest {
  readonly networkId: NetworkId
  /** Id or name. */
  readonly container: string
  /** EndpointConfig as it came from a client. */
  readonly config: object
}

export interface DisconnectRequest {
  readonly networkId: NetworkId
  readonly container: string
  readonly isForced: boolean
}

export interface ConnectedEndpoint {
  /** The engine's id of the network. */
  readonly engineId: string
  /** The engine's name of it. */
  readonly name?: string
  /** Where the agent answers DNS on it. */
  readonly gateway?: string
  /** Without prefix length, IPv4 first. */
  readonly addresses: readonly string[]
  readonly mac: string | undefined
  /** The engine has done it, for this container; or, without one, it has refused. */
  readonly settle: (container: { readonly id: string } | undefined) => Promise<void>
}

/** What an EndpointConfig asks of the cluster: its own form is checked by the engine. */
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

/** The fields of an EndpointConfig that ask for what the agent's own runtime does not have. */
export function discardedSettings(config: unknown): readonly string[] {
  const fields = record(config)
  return Object.entries({
    LinkLocalIPs: list(record(fields['IPAMConfig'])['LinkLocalIPs']).length > 0,
    GwPriority: number(fields['GwPriority']) !== 0,
    DriverOpts: Object.keys(record(fields['DriverOpts'])).length > 0,
  }).flatMap(([name, isAsked]) => (isAsked ? [name] : []))
}

/** Names them in the log: the answer to a connect has no place for warnings. */
export function logDiscardedSettings(
  log: Log,
  { container, settings }: { readonly container: string; readonly settings: unknown },
): void {
  const fields = discardedSettings(settings).join(',')
  if (fields !== '') log('warn', 'container.endpoint-settings-discarded', { container, fields })
}
