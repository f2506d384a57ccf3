// Implements the /services routes, except for logs, which are in logs.ts.

import { defined } from '../../core/base/defined.ts'
import { CodedError, hasCode } from '../../core/base/error.ts'
import { asId, type NetworkId } from '../../core/base/id.ts'
import { lookUp } from '../../core/base/look-up.ts'
import type { Command, CommandAnswer } from '../../core/command/command.ts'
import { attendanceOf } from '../../core/control/absence.ts'
import { statesOfServices } from '../../core/control/version/node-states.ts'
import { serviceOn } from '../../core/control/version/node-version.ts'
import { defaultRestart, defaultStopGraceNs, fullUpdate } from '../../core/object/defaults.ts'
import { hasHostLabel } from '../../core/object/domains/host-labels.ts'
import { namespaceLabel } from '../../core/object/name-scope.ts'
import { isNodeNetwork } from '../../core/object/network.ts'
import { oneOffLabel } from '../../core/object/one-off.ts'
import type { Service, ServiceSpec } from '../../core/object/service.ts'
import { isBackward } from '../../core/object/stack-revision.ts'
import { formatSwarmHold, swarmHoldLabel } from '../../core/object/swarm-hold.ts'
import { mayNameHosts } from '../../core/proxy-labels/foreign-routes.ts'
import { matchesNode, parseConstraints } from '../../core/spec/constraint.ts'
import { parseImage } from '../../core/spec/image.ts'
import { withRunningSettings } from '../../core/spec/lifted-labels.ts'
import {
  formatService,
  formatServiceStatus,
  parseRollback,
  parseServiceSpec,
} from '../../core/spec/service-json.ts'
import { rollbackKindOf } from '../../core/status/stack-conditions.ts'
import { countTasks } from '../../core/status/task-counts.ts'
import {
  findNetworkId,
  findNode,
  findService,
  parseFilters,
  type ServiceCounts,
  servicesOf,
} from '../../core/store/query.ts'
import { historyOf } from '../../core/store/stack-history.ts'
import type { View } from '../../core/store/view.ts'
import { isOlder } from '../base/api-version.ts'
import type { ClusterRequestContext } from './cluster-context.ts'
import { isRestricted } from './cluster-context.ts'
import { ingressNetwork } from './cluster-networks.ts'
import { withCreatedVersion, withSameMajorVersion } from './database-images.ts'
import { sendList } from './http/paced.ts'
import {
  param,
  readFlag,
  readJson,
  readObjectVersion,
  sendJson,
  sendNothing,
} from './http/request-context.ts'
import { imageVolumeWarnings } from './image-volume-warnings.ts'
import { checkNodeWriters } from './node-writers.ts'
import { inspectLocalImage, pinImage } from './proxy/digest.ts'
import { engineNetworks } from './proxy/engine-networks.ts'
import { readView } from './read-view.ts'
import { type ChosenBuild, chooseBuild } from './service-build.ts'
import { authFor } from './skep/logins.ts'
import { placementWarnings } from './skep/placement.ts'
import { portStats } from './skep/port-stats.ts'
import {
  formerNamesOf,
  listedIndexOf,
  lossesOf,
  noteListing,
  noteRemoval,
} from './stack-listing.ts'
import { findSwarmWriters } from './swarm-writers.ts'

/**
 * GET /services. With `status=true` (API 1.41), the response includes task counts. `nodes=true` adds
 * the Skep field `Nodes`, which counts the nodes of a global service or job, and for a paused
 * update the field `Rollback`.
 */
export async function listServices(call: ClusterRequestContext): Promise<void> {
  const filters = parseFilters(call.query.get('filters') ?? undefined)
  const isCounted = !isOlder(call.version, '1.41') && readFlag(call, 'status')
  const view = await readView(call)
  const toText = isOlder(call.version, '1.25')
    ? (service: Service) => JSON.stringify(format(call, service))
    : (service: Service) => formatText(service, isCounted ? countTasks(view, service) : undefined)
  const services = servicesOf(view, filters)
  noteListing(call, services)
  const withNodes = (service: Service): string => {
    const { presentCount, comingCount, blockedCount, absentCount, delayedCount, excusedCount } =
      attendanceOf(view, service)
    const paused = (excusedCount > 0 ? statesOfServices(view, [service], Infinity) : []).filter(
      ({ node, state }) => state === 'inactive' && node.spec.availability === 'pause',
    )
    const nodes = {
      ...(paused.length > 0 && { Paused: paused.length }),
      Present: presentCount + comingCount + blockedCount,
      Absent: absentCount,
      Inactive: excusedCount,
      ...(delayedCount > 0 && { Held: delayedCount }),
    }
    const isPaused = service.updateStatus?.state === 'paused'
    const rollback = isPaused ? `,"Rollback":"${rollbackKindOf(view, service)}"` : ''
    return `${toText(service).slice(0, -1)},"Nodes":${JSON.stringify(nodes)}${rollback}}`
  }
  await sendList(call, services, readFlag(call, 'nodes') ? withNodes : toText)
}

/**
 * GET /services/{id}. `insertDefaults=true` fills in default values. `ingress=true` adds the Skep
 * field `Ingress`, which holds all nodes' statistics for the published ports. `node` returns the
 * version that this node is meant to run.
 */
export async function inspectService(call: ClusterRequestContext): Promise<void> {
  const isFull = readFlag(call, 'insertDefaults')
  const view = await readView(call)
  const node = call.query.get('node')
  const service = serviceOn(
    view,
    findService(view, param(call)),
    node ? findNode(view, node).id : undefined,
  )
  const document = format(call, isFull ? withDefaults(service) : service)
  const { backend } = call.api
  const Ingress = readFlag(call, 'ingress') ? await portStats(backend, view, service) : undefined
  sendJson(call, 200, Ingress === undefined ? document : { ...(document as object), Ingress })
}

/**
 * Caches the JSON of each Service object. A cached value never becomes stale, because the store
 * replaces a changed object instead of modifying it.
 */
const jsonOf = new WeakMap<Service, string>()

/** Returns the result of `formatService` as JSON text, using the cache if possible. */
function formatText(service: Service, counts: ServiceCounts | undefined): string {
  // Task counts are normally appended to the end of the cached JSON. That does not work for a job,
  // because Docker's JSON has the job's status after the counts.
  if (counts !== undefined && service.job !== undefined) {
    return JSON.stringify(formatService(service, counts))
  }
  let json = jsonOf.get(service)
  if (json === undefined) {
    json = JSON.stringify(formatService(service))
    jsonOf.set(service, json)
  }
  if (counts === undefined) return json
  return `${json.slice(0, -1)},"ServiceStatus":${JSON.stringify(formatServiceStatus(counts))}}`
}

/**
 * Formats a service for the client's API version. Before 1.25, networks were listed directly in the
 * service spec.
 */
function format(call: ClusterRequestContext, service: Service): unknown {
  const document = formatService(service)
  const { networks } = service.spec.task
  if (networks.length === 0 || !isOlder(call.version, '1.25')) return document
  const { Spec, ...rest } = document as { readonly Spec: Readonly<Record<string, unknown>> }
  const Networks = networks.map(({ target, aliases }) => ({ Target: target, Aliases: aliases }))
  return { ...rest, Spec: { ...Spec, Networks } }
}

/** Returns the service with the same defaults filled in as Docker would. */
function withDefaults(service: Service): Service {
  const { spec } = service
  const { task } = spec
  // Omit the restart window instead of showing it as 0.
  const { windowNs: _, ...restart } = defaultRestart
  const filled: ServiceSpec = {
    ...spec,
    task: {
      ...task,
      container: { stopGraceNs: defaultStopGraceNs, dns: {}, ...task.container },
      resources: task.resources ?? {},
      restart: { ...restart, ...task.restart },
      placement: task.placement ?? {},
    },
    update: fullUpdate(spec.update),
    rollback: fullUpdate(spec.rollback),
  }
  return { ...service, spec: filled }
}

/** POST /services/create responds with the service ID and any warnings. */
export async function createService(call: ClusterRequestContext): Promise<void> {
  const { backend } = call.api
  const body = await readJson(call)
  // This call throws if the node is not a manager. It runs before the request is validated, so that
  // the client learns about the wrong node first.
  const known = backend.stale()
  const asked = parseServiceSpec(body)
  // The latest cluster state is needed only if the spec names networks, because a network may have
  // been created a moment ago.
  const view = asked.task.networks.length > 0 ? await backend.read() : known.view
  const spec = await withNetworkIds(call, view, asked)
  await checkNodeWriters(call, [{ spec }], formerNamesOf(call, view, spec))
  const registryAuth = readAuth(call)
  const pinned = await pin(call, spec, registryAuth)
  const local = await localImage(call, view, pinned.spec)
  const losses = lossesOf(call, spec)
  // The label also changes the cluster's object, which the role `deploy` may not do.
  const swarm = await findSwarmWriters(call, isRestricted(call) ? [] : [spec])
  const hold = swarm.heldData[0]?.hold
  const labels = { ...pinned.spec.labels, ...(hold && { [swarmHoldLabel]: formatSwarmHold(hold) }) }
  const guarded = await withCreatedVersion(call, {
    spec: { ...pinned.spec, labels },
    ...defined({
      registryAuth,
      imageId: keptImageId(view, spec) ?? local.imageId,
      imageOrigin: local.imageOrigin,
    }),
  })
  const answer = await submitSpec(call, {
    type: 'service.create',
    ...guarded.service,
    ...(losses.length > 0 && { losses }),
    ...defined({ listedIndex: listedIndexOf(call, spec) }),
  })
  const warnings = [
    ...pinned.warnings,
    ...answer.warnings,
    ...local.warnings,
    ...guarded.warnings,
    ...swarm.warnings,
    ...losses,
  ]
  sendJson(call, 201, {
    ID: answer.id,
    ...(warnings.length > 0 && { Warnings: warnings }),
    // These are the only warnings that `stack run` shows.
    ...(guarded.warnings.length > 0 && { ImageWarnings: guarded.warnings }),
  })
}

/**
 * POST /services/{id}/update?version=N. Throws `out-of-sequence` if the service has changed since
 * that version.
 */
export async function updateService(call: ClusterRequestContext): Promise<void> {
  const { backend } = call.api
  const body = await readJson(call)
  const version = readObjectVersion(call, 'service')
  const registryAuthFrom = readAuthFrom(call)
  const view = await backend.read()
  const service = findService(view, param(call))
  const rollback = parseRollback(call.query.get('rollback') ?? undefined)
  const asked = withRunningSettings(parseServiceSpec(body), service.spec)
  const spec = await withNetworkIds(call, view, asked)
  const next = rollback ? (service.previousSpec ?? service.spec) : spec
  await checkNodeWriters(call, [{ spec: next, before: service.spec }])
  const registryAuth = readAuth(call)
  // The stored credentials must not be sent to another registry.
  const [from, to] = [service.spec, spec].map(
    ({ task }) => parseImage(task.container.image)?.domain,
  )
  const storedAuth = from === to ? service.registryAuth : undefined
  const pinned = await pin(call, spec, registryAuth ?? storedAuth)
  const listedIndex = listedIndexOf(call, spec)
  const found = rollback ? undefined : await localImage(call, view, pinned.spec)
  const local =
    (listedIndex === undefined && restoredImage(view, service, { spec, found })) || found
  const wanted = {
    spec: pinned.spec,
    ...defined({ registryAuth, imageId: local?.imageId, imageOrigin: local?.imageOrigin }),
  }
  // Only a deployment by Docker's CLI moves an image without the user's having named it.
  const guarded = rollback
    ? { service: wanted, warnings: [] }
    : await withSameMajorVersion(call, wanted, listedIndex === undefined)
  const answer = await submitSpec(call, {
    type: 'service.update',
    id: service.id,
    version,
    ...guarded.service,
    rollback,
    ...defined({ registryAuthFrom, listedIndex }),
  })
  const warnings = [
    ...pinned.warnings,
    ...guarded.warnings,
    ...answer.warnings,
    ...(local?.warnings ?? []),
    ...lossesOf(call, next),
  ]
  sendJson(call, 200, { Warnings: warnings.length === 0 ? null : warnings })
}

/**
 * Submits a service spec. If the spec has host names, the cluster may contact the ACME server for
 * the first time to get certificates. Such a spec is submitted with `submitWithTerms`, which warns
 * the user about the server's terms of service.
 */
async function submitSpec(
  call: ClusterRequestContext,
  command: Extract<Command, { type: 'service.create' | 'service.update' }>,
): Promise<CommandAnswer> {
  const { backend } = call.api
  const placement = await placementWarnings(call, command)
  const isAnyRead = backend.stale().view.cluster()?.hostLabels !== undefined
  const answer = (isAnyRead ? mayNameHosts : hasHostLabel)(command.spec.labels)
    ? await (await import('./skep/acme.ts')).submitWithTerms(backend, command)
    : await backend.submit(command)
  return { ...answer, warnings: [...placement, ...answer.warnings] }
}

/**
 * POST /skep/services/{id}/rebalance spreads the service's tasks evenly over the nodes, moving one
 * task at a time.
 */
export async function rebalanceService(call: ClusterRequestContext): Promise<void> {
  const { backend } = call.api
  const { id } = findService(await backend.read(), param(call))
  await backend.submit({ type: 'service.rebalance', id })
  sendNothing(call)
}

/** POST /skep/services/{id}/restart?node=NODE replaces the service's task on that node. A replica needs slot=N. */
export async function restartService(call: ClusterRequestContext): Promise<void> {
  const { backend } = call.api
  const view = await backend.read()
  const [service, node] = [
    findService(view, param(call)),
    findNode(view, call.query.get('node') ?? ''),
  ]
  const slot = call.query.get('slot') ?? '0'
  if (!/^\d{1,9}$/.test(slot))
    throw new CodedError('bad-request', "invalid slot: use the replica's number, such as 1")
  await backend.submit({
    type: 'service.restart',
    id: service.id,
    nodeId: node.id,
    slot: Number(slot),
  })
  sendNothing(call)
}

/** DELETE /services/{id}. */
export async function removeService(call: ClusterRequestContext): Promise<void> {
  const { backend } = call.api
  const service = findService(await backend.read(), param(call))
  await backend.submit({ type: 'service.remove', id: service.id })
  noteRemoval(call, service)
  sendNothing(call)
}

function readAuth(call: ClusterRequestContext): string | undefined {
  const value = call.request.headers['x-registry-auth']
  return typeof value === 'string' && value !== '' ? value : undefined
}

function readAuthFrom(call: ClusterRequestContext): 'spec' | 'previous-spec' | undefined {
  const value = call.query.get('registryAuthFrom') ?? ''
  if (value === '') return undefined
  if (value === 'spec' || value === 'previous-spec') return value
  throw new CodedError('bad-request', `invalid registryAuthFrom '${value}'`)
}

/**
 * Replaces each network name or ID prefix in the spec with the full ID, which is what the cluster
 * stores.
 */
async function withNetworkIds(
  call: ClusterRequestContext,
  view: View,
  spec: ServiceSpec,
): Promise<ServiceSpec> {
  if (spec.task.networks.length === 0) return spec
  const networks = []
  for (const network of spec.task.networks) {
    networks.push({ ...network, target: await networkId(call, view, network.target) })
  }
  return { ...spec, task: { ...spec.task, networks } }
}

async function networkId(
  call: ClusterRequestContext,
  view: View,
  reference: string,
): Promise<NetworkId> {
  if (isNodeNetwork(reference)) return asId<NetworkId>(reference)
  if (reference === ingressNetwork(view)?.id || reference === 'ingress') {
    throw new CodedError(
      'invalid-argument',
      'Service cannot be explicitly attached to the ingress network "ingress"',
    )
  }
  try {
    return asId<NetworkId>(findNetworkId(view, reference))
  } catch (error) {
    if (!hasCode(error, 'not-found')) throw error
    // If the engine is unreachable, local networks cannot be checked, so the original not-found
    // error is reported.
    const local = await engineNetworks(call, '').catch(() => [])
    if (!local.some(({ name, helps }) => name === reference && helps === undefined)) throw error
    throw new CodedError(
      'forbidden',
      `The network ${reference} cannot be used with services. Only networks scoped to the swarm can be used, such as those created with the overlay driver.`,
    )
  }
}

/** A one-off job on a held or fallen-back node gets that node's build, although the name has a newer one. */
function keptImageId(view: View, { labels, task }: ServiceSpec): string | undefined {
  const service = view.named('service', labels[oneOffLabel] ?? '')
  if (service === undefined) return undefined
  const constraints = parseConstraints(task.placement?.constraints ?? [])
  const node = view.all('node').find((each) => matchesNode(constraints, each))
  const version = serviceOn(view, service, node?.id)
  return version === service ? undefined : lookUp(version.imageIds, task.container.image)
}

/** After the rollback of a stack, only a deployment brings back the newest build of an image's name. */
function restoredImage(
  view: View,
  service: Service,
  { spec, found }: { readonly spec: ServiceSpec; readonly found: ChosenBuild | undefined },
): ChosenBuild | undefined {
  const { image } = spec.task.container
  const imageId =
    image === service.spec.task.container.image ? lookUp(service.imageIds, image) : undefined
  const intent = historyOf(view, spec.labels[namespaceLabel] ?? '')?.rollout.intent
  if (imageId === undefined || intent === undefined || !isBackward(intent)) return undefined
  if (found?.imageId === undefined || found.imageId === imageId) return undefined
  const warning = `Service ${spec.name} keeps the build of ${image} to which its stack was rolled back. To run the newest build, deploy the stack again.`
  return { imageId, warnings: [warning] }
}

/**
 * Returns the ID of the build that the service gets, and warnings about the image's volumes.
 * The ID is absent if the image is pinned to a digest or is not found.
 */
async function localImage(
  call: ClusterRequestContext,
  view: View,
  spec: ServiceSpec,
): Promise<ChosenBuild> {
  const { image } = spec.task.container
  if (parseImage(image) === undefined) return { warnings: [] }
  const found = await inspectLocalImage(call.api.engine, { image, signal: call.signal })
  const build = await chooseBuild(call, view, { spec, local: found })
  return { ...build, warnings: [...build.warnings, ...imageVolumeWarnings(view, spec, found)] }
}

/**
 * Pins the image to a digest for clients older than API 1.30. Newer clients query the registry
 * themselves.
 */
async function pin(
  call: ClusterRequestContext,
  spec: ServiceSpec,
  registryAuth: string | undefined,
): Promise<{ readonly spec: ServiceSpec; readonly warnings: readonly string[] }> {
  if (!isOlder(call.version, '1.30')) return { spec, warnings: [] }
  const { container } = spec.task
  const pinned = await pinImage(call.api, {
    image: container.image,
    registryAuth: authFor(call.api.backend, container.image, registryAuth),
    signal: call.signal,
  })
  const task = { ...spec.task, container: { ...container, image: pinned.image } }
  return { spec: { ...spec, task }, warnings: pinned.warnings }
}
