// Manages the embedded runtime's standalone containers, which are the containers that users start
// themselves. This file lists these containers, connects them to overlay networks and disconnects
// them.

import { defined } from '../../../core/base/defined.ts'
import { asId, type NetworkId } from '../../../core/base/id.ts'
import type { Log } from '../../../core/base/log-record.ts'
import { createAsyncQueue } from '../../../net/base/async-queue.ts'
import type { StandaloneContainer, StandaloneRuntime } from '../executor.ts'
import { taskLabel } from '../labels.ts'
import { logDiscardedSettings, readEndpointConfig } from '../standalone-endpoint.ts'
import type { Container, Containers } from './containers.ts'
import type { Runtime } from './runtime.ts'

export function createStandaloneRuntime(
  { containers, networks }: Runtime,
  log: Log,
): StandaloneRuntime {
  return {
    list: async () =>
      containers
        .list()
        .filter(({ config }) => config.labels[taskLabel] === undefined)
        .map(standaloneOf)
        .filter(({ endpoints }) => endpoints.length > 0),
    changes: (signal) => changes(containers, signal),
    hasOwnNetwork: async (name) =>
      ['bridge', 'host', 'none', 'default'].includes(name) ||
      networks.findLocal(name) !== undefined,
    connect: async (container, { engineId, addresses, mac, settings }) => {
      const networkId = asId<NetworkId>(engineId)
      const { aliases } = readEndpointConfig(settings ?? {})
      const endpoint = { networkId, addresses, mac: mac ?? '', aliases }
      await containers.connect(containers.mustFind(container).config.id, endpoint)
      logDiscardedSettings(log, { container, settings })
    },
    disconnect: async (container, { engineId }) => {
      await containers.disconnect(
        containers.mustFind(container).config.id,
        asId<NetworkId>(engineId),
      )
    },
    find: async (container) => {
      const { config } = containers.mustFind(container)
      return { id: config.id, name: config.name }
    },
    side: async (id) => {
      const network = networks.find(id)
      if (network === undefined) return undefined
      const gateway = network.subnets[0]?.gateway
      return { engineId: id, name: network.name, ...defined({ gateway }) }
    },
  }
}

function standaloneOf({ config, state }: Container): StandaloneContainer {
  return {
    id: config.id,
    name: config.name,
    pid: state.pid,
    resolvers: config.dns.nameservers,
    endpoints: config.endpoints.flatMap(({ networkId, addresses, mac }) =>
      networkId === undefined ? [] : [{ networkId, addresses, mac }],
    ),
  }
}

async function* changes(containers: Containers, signal: AbortSignal): AsyncIterable<void> {
  const queue = createAsyncQueue({ signal, first: [true], itemsMax: 1, summary: true })
  const stop = containers.listen(() => queue.push(true))
  try {
    for await (const _ of queue) yield
  } finally {
    stop()
  }
}
