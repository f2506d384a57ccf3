// Container config -> the request that Docker's engine gets: the JSON of create-json.ts, on the helper networks
// that stand for overlays, in the API version that its fields need. A field that the engine does not know is
// refused by name, never dropped in silence.
//
// A container is created on the first of its overlay networks; older engines take no more than one then, so the
// others are connected before it is started. One without any is on Docker's own bridge.

import { defined } from '../../../core/base/defined.ts'
import { type JsonRecord, record } from '../../../core/base/loose-json.ts'
import { dockerVersionMax } from '../../base/api-version.ts'
import type { ContainerConfig } from '../container-config.ts'
import { formatCreateRequest } from '../create-json.ts'
import {
  type EndpointPlan,
  endpointSettings,
  endpointsAtCreation,
  takesAllEndpoints,
} from './docker-network.ts'
import { neededVersion, requireFields } from './field-versions.ts'
import { withOlderMounts } from './older-mounts.ts'

export interface ContainerContext {
  /** Newest API version of the engine. */
  readonly engineVersion: string
  /** Its places on overlay networks, the first of which it is created on. */
  readonly endpoints: readonly EndpointPlan[]
}

export interface ContainerRequest {
  readonly name: string
  /** API version that the request needs, when it is above what the agent usually speaks. */
  readonly version?: string
  readonly body: JsonRecord
}

/**
 * POST /containers/create. Throws `not-supported` for a field that this engine is too old for. Pure: the same
 * config gives the same JSON.
 */
export function createRequestOf(
  config: ContainerConfig,
  context: ContainerContext,
): ContainerRequest {
  const plain = formatCreateRequest(config)
  const hostConfig = withOlderMounts(record(plain['HostConfig']), context.engineVersion)
  const request = { ...plain, HostConfig: hostConfig }
  requireFields(request, { engine: context.engineVersion })
  const version = neededVersion(request, dockerVersionMax)
  const HostConfig = { ...networkSettings(context), ...hostConfig }
  const NetworkMode = context.endpoints[0]?.engineId ?? HostConfig['NetworkMode']
  return {
    name: config.name,
    ...defined({ version }),
    body: { ...request, HostConfig: { ...HostConfig, NetworkMode }, ...networkingOf(context) },
  }
}

/**
 * Until the agent answers inside the container, the engine's resolver asks it at the gateway, unless other
 * name servers are asked for. One server only: with two of them "unknown" would not be final.
 */
function networkSettings({ endpoints }: ContainerContext): JsonRecord {
  const gateway = endpoints.find((endpoint) => endpoint.gateway !== undefined)?.gateway
  return gateway === undefined ? {} : { Dns: [gateway] }
}

/** The endpoints that this engine takes at a container's creation, with MACs where it wants them. */
function networkingOf({ endpoints, engineVersion }: ContainerContext): JsonRecord {
  const [first] = endpoints
  if (first === undefined) return {}
  const isOld = !takesAllEndpoints(engineVersion)
  const settings = endpointsAtCreation(endpoints, engineVersion).map((endpoint) => [
    endpoint.engineId,
    endpointSettings(endpoint, engineVersion),
  ])
  return defined({
    NetworkingConfig: { EndpointsConfig: Object.fromEntries(settings) },
    MacAddress: isOld ? first.mac : undefined,
  })
}
