// Builds the request that creates a container on Docker. This file takes the JSON from
// create-json.ts and adds the helper networks, which are the Docker networks that represent
// overlays. It also selects the API version that the fields need. A field that the engine does not
// support causes an error that names the field.
//
// Older engines accept only one network at creation, so the remaining networks are connected before
// the container starts. A container without an overlay network uses Docker's default bridge.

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
  /** The newest API version that the engine supports. */
  readonly engineVersion: string
  /** The container's overlay endpoints. The first endpoint determines the network mode. */
  readonly endpoints: readonly EndpointPlan[]
}

export interface ContainerRequest {
  readonly name: string
  /**
   * The API version that the request needs, if it is above the version that the agent normally
   * uses.
   */
  readonly version?: string
  readonly body: JsonRecord
}

/**
 * Builds the request for POST /containers/create. Throws `not-supported` if the engine is too old
 * for a field. The same config always produces the same JSON.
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
 * Makes Docker's resolver forward DNS queries to the agent at the gateway address, unless the
 * container's config names other DNS servers. This forwarding is used until the agent has started
 * to serve DNS inside the container. Only one server is listed, so that the resolver does not try
 * another server after a "name not found" response.
 */
function networkSettings({ endpoints }: ContainerContext): JsonRecord {
  const gateway = endpoints.find((endpoint) => endpoint.gateway !== undefined)?.gateway
  return gateway === undefined ? {} : { Dns: [gateway] }
}

/**
 * Formats the network endpoints that the engine accepts in the request that creates a container.
 * Older engines expect the MAC address at the top level of the request.
 */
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
