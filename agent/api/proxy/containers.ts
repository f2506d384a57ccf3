// Handles the container routes that need more than forwarding to the engine. The engine does not
// know cluster networks. It knows only the helper network, which is a local bridge that the agent
// creates for each cluster network. A create request is therefore rewritten to use the helper
// network and the IP address that the cluster has allocated. The rest of the request is forwarded
// unchanged.
//
//   {"NetworkMode": "uber-net"}  ->  {"NetworkMode": HELPER, "EndpointsConfig": {HELPER: {address}}}

import { CodedError, errorCodes, formatError, hasCode } from '../../../core/base/error.ts'
import { list, record, text, texts } from '../../../core/base/loose-json.ts'
import { labelWarnings, type PlacedLabels } from '../../../core/spec/ignored-labels.ts'
import { isOlder } from '../../base/api-version.ts'
import { endpointMacVersion, endpointSettings } from '../../containers/docker/docker-network.ts'
import { requireFields } from '../../containers/docker/field-versions.ts'
import { type ConnectedEndpoint, readEndpointConfig } from '../../containers/standalone-endpoint.ts'
import type { ClusterRequestContext } from '../cluster-context.ts'
import { readJsonBytes, sendJson } from '../http/request-context.ts'
import { engineErrorOf, parseObject } from './engine.ts'
import { forwardWhenThawed } from './exec-turns.ts'
import { requireEndpointFields } from './older-engines.ts'
import { passBody, passThrough, type RelayedResponse } from './pass-through.ts'
import { refuseTaskLabels } from './task-containers.ts'
import { refuseReserved } from './volumes.ts'

type Json = Readonly<Record<string, unknown>>

const connectTimeoutMs = 60_000

/** A cluster network named in a request, and the endpoint allocated on it. */
interface AllocatedEndpoint {
  readonly name: string
  readonly place: ConnectedEndpoint
}

/** The network modes that never refer to a cluster network. */
const modesOfEngine = new Set(['', 'default', 'bridge', 'host', 'none'])

/**
 * POST /containers/create forwards the request to the engine, after allocating endpoints on any
 * cluster networks.
 */
export async function createContainer(call: ClusterRequestContext): Promise<void> {
  const body = await readJsonBytes(call)
  const spec = parseObject(body.toString('utf8')) ?? {}
  refuseTaskLabels(call, texts(spec['Labels']))
  const { Binds, Mounts } = record(spec['HostConfig'])
  const binds = list(Binds).map((bind) => text(bind).replace(/:.*/s, ''))
  const mounts = list(Mounts).map((mount) => text(record(mount)['Source']))
  refuseReserved(call, [...binds, ...mounts], 'mounted')
  for (const settings of Object.values(endpointsOf(spec)))
    await requireEndpointFields(call, settings)
  const given: AllocatedEndpoint[] = []
  try {
    for (const name of networkNames(spec)) {
      const place = await attach(call, name, endpointsOf(spec)[name])
      if (place !== undefined) given.push({ name, place })
    }
    const facts = await call.api.engine.facts()
    const isOld = facts !== undefined && isOlder(facts.apiVersion, endpointMacVersion)
    if (facts !== undefined) {
      requireFields(spec, { engine: facts.apiVersion, asked: call.version })
    }
    const asked = isOld ? withPlainMac(spec) : spec
    const changed =
      given.length === 0
        ? asked
        : withEndpoints(asked, given, { isOld, containerName: nameOf(call) })
    const { first, others } = isOld ? onFirstNetwork(changed) : { first: changed, others: [] }
    const next = first === spec ? body : Buffer.from(JSON.stringify(first))
    const answer = await passBody(call.api.engine, call, next, async (made) => {
      if (made.status !== 201) return undefined
      await connectOthers(call, made, others)
      return withLabelWarnings(made, spec)
    })
    const id = answer.status === 201 ? text(parseObject(answer.body)?.['Id']) : ''
    await settle(given, id === '' ? undefined : { id })
  } catch (error) {
    await settle(given, undefined)
    if (!(error instanceof Refusal)) throw error
    sendJson(call, error.status, { message: error.message })
  }
}

/** Returns the engine's response with warnings about the request's labels, if there are any. */
function withLabelWarnings(made: RelayedResponse, spec: Json): Json | undefined {
  const warnings = labelWarnings(
    {
      place: 'standalone-container',
      owner: 'a standalone container',
      labels: texts(spec['Labels']),
    },
    ...list(record(spec['HostConfig'])['Mounts']).map(
      (mount): PlacedLabels => ({
        place: 'standalone-volume',
        owner: 'the volume of a standalone container',
        labels: texts(record(record(mount)['VolumeOptions'])['Labels']),
      }),
    ),
  )
  if (warnings.length === 0) return undefined
  const answer = parseObject(made.body) ?? {}
  return { ...answer, Warnings: [...list(answer['Warnings']), ...warnings] }
}

/** POST /containers/{id}/exec forwards the request, and records which node owns the new exec ID. */
export async function createExec(call: ClusterRequestContext): Promise<void> {
  const { remote, engine } = call.api
  await forwardWhenThawed(call.api, call.request, async (owner) => {
    if (owner === engine) return passThrough(engine, call.request, call.response)
    const { status, body } = await passBody(owner, call, await readJsonBytes(call))
    const id = parseObject(body)?.['Id']
    if (status === 201 && typeof id === 'string') remote.noteExec(id, owner)
  })
}

/** Clients may pass the name as they have read it, with a leading slash. */
function nameOf(call: ClusterRequestContext): string {
  return call.query.get('name')?.replace(/^\//, '') ?? ''
}

async function attach(
  call: ClusterRequestContext,
  network: string,
  config: unknown,
): Promise<ConnectedEndpoint | undefined> {
  const name = nameOf(call)
  try {
    return await call.api.backend.attach({ network, name, ...readEndpointConfig(record(config)) })
  } catch (error) {
    if (!(error instanceof CodedError) || hasCode(error, 'not-in-swarm')) throw error
    throw new Refusal(network, error)
  }
}

/**
 * An error in attaching a container to a cluster network. It has Docker Swarm's message, and the
 * HTTP status of the underlying error.
 */
class Refusal extends Error {
  readonly status: number
  constructor(network: string, cause: CodedError) {
    super(`Could not attach to network ${network}: ${formatError(cause)}`, { cause })
    this.status = errorCodes[cause.code].status
  }
}

async function settle(
  given: readonly AllocatedEndpoint[],
  container: { readonly id: string } | undefined,
): Promise<void> {
  for (const { place } of given) await place.settle(container)
}

/** Returns the network names in the request that could refer to cluster networks. */
function networkNames(spec: Json): readonly string[] {
  const mode = text(record(spec['HostConfig'])['NetworkMode'])
  const names = [mode, ...Object.keys(endpointsOf(spec))]
  // The network mode `container:ID` refers to another container's network namespace.
  return [...new Set(names)].filter((name) => !modesOfEngine.has(name) && !name.includes(':'))
}

function endpointsOf(spec: Json): Json {
  return record(record(spec['NetworkingConfig'])['EndpointsConfig'])
}

/**
 * Copies the first network's MAC address to the container's MacAddress field. Clients of API 1.44
 * set the address per network, but older engines read only the container's field.
 */
function withPlainMac(spec: Json): Json {
  const mode = text(record(spec['HostConfig'])['NetworkMode'])
  const mac = text(record(endpointsOf(spec)[mode])['MacAddress'])
  return mac === '' || text(spec['MacAddress']) !== '' ? spec : { ...spec, MacAddress: mac }
}

interface OtherNetwork {
  readonly network: string
  readonly settings: unknown
}

/**
 * Splits a create request into two parts: a request that names only one network, and a list of
 * networks to connect afterwards. Clients of API 1.44 may name several networks, but older engines
 * accept only one.
 */
function onFirstNetwork(spec: Json): {
  readonly first: Json
  readonly others: readonly OtherNetwork[]
} {
  const endpoints = endpointsOf(spec)
  const names = Object.keys(endpoints)
  if (names.length < 2) return { first: spec, others: [] }
  const mode = text(record(spec['HostConfig'])['NetworkMode'])
  const chosen = names.includes(mode) ? mode : (names[0] ?? '')
  const EndpointsConfig = { [chosen]: endpoints[chosen] }
  return {
    first: { ...spec, NetworkingConfig: { ...record(spec['NetworkingConfig']), EndpointsConfig } },
    others: names
      .filter((name) => name !== chosen)
      .map((network) => ({ network, settings: endpoints[network] })),
  }
}

/**
 * Connects a new container to its remaining networks. On failure, removes the container and throws
 * the engine's error.
 */
async function connectOthers(
  call: ClusterRequestContext,
  made: RelayedResponse,
  others: readonly OtherNetwork[],
): Promise<void> {
  if (others.length === 0) return
  const { engine } = call.api
  const id = text(parseObject(made.body)?.['Id'])
  try {
    for (const { network, settings } of others) {
      const answer = await engine.json(call, {
        method: 'POST',
        path: `/networks/${encodeURIComponent(network)}/connect`,
        body: { Container: id, EndpointConfig: settings ?? {} },
        timeoutMs: connectTimeoutMs,
      })
      if (answer.status !== 200) throw engineErrorOf(answer)
    }
  } catch (error) {
    const path = `/containers/${id}?force=1&v=1`
    // No abort signal is passed, because the container must be removed even if the client has
    // disconnected.
    await engine
      .json({ version: call.version }, { method: 'DELETE', path, timeoutMs: connectTimeoutMs })
      .catch(() => undefined)
    throw error
  }
}

function withEndpoints(
  spec: Json,
  given: readonly AllocatedEndpoint[],
  { isOld, containerName }: { readonly isOld: boolean; readonly containerName: string },
): Json {
  const host = record(spec['HostConfig'])
  const endpoints = { ...endpointsOf(spec) }
  let mode = host['NetworkMode']
  for (const { name, place } of given) {
    const settings = record(endpoints[name])
    delete endpoints[name]
    // A name stays a name and an ID stays an ID, so that the client reads back what it has written.
    const isName = place.name === name || place.name?.startsWith(`${name}.`)
    const key = isOld || isName ? (place.name ?? place.engineId) : place.engineId
    endpoints[key] = endpointSettings({ ...place, settings, containerName }, endpointMacVersion)
    if (mode === name) mode = key
  }
  const isOpen = !Array.isArray(host['Dns']) || host['Dns'].length === 0
  const [gateway] = given.flatMap(({ place }) => place.gateway ?? [])
  const hasOurs = isOpen && gateway !== undefined
  return {
    ...spec,
    HostConfig: { ...host, NetworkMode: mode, ...(hasOurs ? { Dns: [gateway] } : {}) },
    NetworkingConfig: { ...record(spec['NetworkingConfig']), EndpointsConfig: endpoints },
  }
}
