// Implements Docker's container routes for the built-in runtime.

import { defined } from '../../../core/base/defined.ts'
import { CodedError } from '../../../core/base/error.ts'
import { makeContainerId } from '../../../core/base/id.ts'
import { record, text } from '../../../core/base/loose-json.ts'
import { seededRandom } from '../../../core/base/random.ts'
import { parseFilters } from '../../../core/store/query.ts'
import { SIGKILL } from '../../../net/linux/constants.ts'
import {
  architectureName,
  checkPlatform,
  formatPlatform,
  type ImagePlatform,
  isOwnPlatform,
  parsePlatform,
  platformOf,
} from '../../containers/images/platform.ts'
import type { Container, ContainerEvent } from '../../containers/runtime/containers.ts'
import { loadCreateRequest } from '../../containers/runtime/create-request.ts'
import { checkLogDriver } from '../../containers/runtime/drivers/log-formats.ts'
import { resolveConfig } from '../../containers/runtime/resolve-config.ts'
import { parseSignal } from '../../containers/runtime/signals.ts'
import { isOn, param, readJson, sendJson, sendNothing } from '../http/request-context.ts'
import { matchesPrune } from '../network-filters.ts'
import { parseCreateRequest } from './container-create.ts'
import { requireContainer } from './container-find.ts'
import { formatContainer, stateOf } from './container-json.ts'
import { planUpdate } from './container-update.ts'
import { sizesOf } from './disk-use.ts'
import { readSize } from './exec.ts'
import { withDockerNames } from './field-names.ts'
import { containerWarnings, reservationWarnings } from './ignored-fields.ts'
import { allocateEndpoint } from './networks.ts'
import { nextEvent } from './next-event.ts'
import type { EngineRequestContext } from './request-context.ts'

/** How long to wait for the container's processes to exit after SIGKILL. */
const killMsMax = 10_000

/** POST /containers/create */
export async function createContainer(call: EngineRequestContext): Promise<void> {
  const body = withDockerNames(await readJson(call))
  const { images, runtime, clock } = call.parts
  const reference = text(body['Image'])
  const image = images.find(reference)
  if (image === undefined) {
    throw new CodedError('not-found', `No such image: ${reference}`)
  }
  const platform = call.query.get('platform') ?? undefined
  const built = platformOf({ platform: image.document.json })
  if (platform !== undefined) checkPlatform(reference, built, parsePlatform(platform))
  const id = makeContainerId(seededRandom(clock.randomBytes(16)))
  const name = call.query.get('name')?.replace(/^\//, '') || `container-${id.slice(0, 8)}`
  checkName(name)
  const others = (): readonly Container['config'][] =>
    runtime.containers.list().map((container) => container.config)
  const asked = parseCreateRequest(body, {
    name,
    exposedPorts: image.config.exposedPorts,
    overlayId: (term) => runtime.networks.findOverlay(term)?.id,
    placeOn: (term, settings) => {
      const network = runtime.networks.findLocal(term)
      return network === undefined ? undefined : allocateEndpoint(runtime, network, settings)
    },
  })
  await runtime.checkVolumes(asked.mounts ?? [], call.signal)
  const config = resolveConfig(asked, {
    id,
    image,
    nowMs: clock.nowMs(),
    ownAddress: () => runtime.networks.claim(others()),
  })
  checkLogDriver(config)
  await runtime.makeVolumes(config, asked.mounts ?? [])
  await runtime.containers.create(config, body)
  const foreign = platform === undefined ? foreignWarning(built) : []
  sendJson(call, 201, {
    Id: id,
    Warnings: [
      ...foreign,
      ...runtime.cgroups.discarded(config.limits),
      ...containerWarnings(body, config),
      ...config.endpoints.flatMap((endpoint) => reservationWarnings(runtime.networks, endpoint)),
    ],
  })
}

/**
 * Returns Docker's warning for an image that was built for another platform. Such an image can
 * still run if an emulator is registered with the kernel.
 */
function foreignWarning(image: ImagePlatform): readonly string[] {
  if (isOwnPlatform(image)) return []
  const [theirs, ours] = [formatPlatform(image), `linux/${architectureName()}`]
  return [
    `The requested image's platform (${theirs}) does not match the detected host platform (${ours}) and no specific platform was requested`,
  ]
}

function checkName(name: string): void {
  if (/^[a-zA-Z0-9][a-zA-Z0-9_.-]+$/.test(name)) return
  throw new CodedError(
    'bad-request',
    `Invalid container name (${name}), only [a-zA-Z0-9][a-zA-Z0-9_.-] are allowed`,
  )
}

/** GET /containers/{id}/json */
export async function inspectContainer(call: EngineRequestContext): Promise<void> {
  const container = requireContainer(call, param(call))
  const json = formatContainer(call, container)
  const sizes = isOn(call, 'size') ? await sizesOf(call.parts, container.config) : {}
  sendJson(call, 200, { ...json, ...sizes })
}

/** POST /containers/{id}/start */
export async function startContainer(call: EngineRequestContext): Promise<void> {
  const { runtime, attachments, restarts } = call.parts
  const { config, state } = requireContainer(call, param(call))
  if (state.status === 'running') return notModified(call)
  const input = attachments.take(config.id)
  try {
    const wanted = restarts.want(config.id, true)
    // Starting the container and saving its desired state run concurrently. Wait for both, even if
    // saving fails. Otherwise the `finally` block could close stdin while the container is still
    // starting.
    const started = runtime.containers.start(config.id, input === undefined ? {} : { input })
    await Promise.allSettled([wanted, started])
    await Promise.all([wanted, started])
  } finally {
    if (input !== undefined) attachments.close(input)
  }
  sendNothing(call, 204)
}

/** POST /containers/{id}/stop */
export async function stopContainer(call: EngineRequestContext): Promise<void> {
  const { restarts } = call.parts
  const { config, state } = requireContainer(call, param(call))
  const isIdle = state.status !== 'running' && !restarts.isWaiting(config.id)
  await restarts.want(config.id, false)
  // Stop the container even if it does not appear to be running, because its restart policy may be
  // starting it right now.
  await stop(call, config.id)
  if (isIdle) return notModified(call)
  sendNothing(call, 204)
}

/** POST /containers/{id}/restart */
export async function restartContainer(call: EngineRequestContext): Promise<void> {
  const { runtime, restarts } = call.parts
  const { config } = requireContainer(call, param(call))
  await restarts.want(config.id, false)
  await stop(call, config.id)
  await restarts.want(config.id, true)
  await runtime.containers.start(config.id)
  call.parts.events.addContainer('restart', config)
  sendNothing(call, 204)
}

async function stop(call: EngineRequestContext, id: string): Promise<void> {
  const { config } = requireContainer(call, id)
  const seconds = call.query.get('t') ?? ''
  const stopSignal = parseSignal(call.query.get('signal') ?? '')
  await call.parts.runtime.containers.stop(id, {
    // A timeout of -1 means waiting indefinitely.
    graceMs: graceMsOf(seconds, config.stopGraceMs),
    signal: call.signal,
    ...defined({ stopSignal }),
  })
}

function graceMsOf(seconds: string, usual: number): number {
  if (!/^-?\d+$/.test(seconds)) return usual
  return Number(seconds) < 0 ? 2 ** 31 - 1 : Number(seconds) * 1000
}

/** POST /containers/{id}/kill */
export async function killContainer(call: EngineRequestContext): Promise<void> {
  const { config } = requireContainer(call, param(call))
  const signal = parseSignal(call.query.get('signal') ?? '') ?? SIGKILL
  if (signal === SIGKILL || signal === config.stopSignal)
    await call.parts.restarts.want(config.id, false)
  const { containers } = call.parts.runtime
  containers.kill(config.id, signal)
  // As Docker does, wait until the container has exited. Otherwise the client's next request to
  // remove the container could find it still running.
  if (signal === SIGKILL) {
    const late = AbortSignal.timeout(killMsMax)
    await containers.wait(config.id, AbortSignal.any([late, call.signal])).catch(() => undefined)
  }
  sendNothing(call, 204)
}

/** DELETE /containers/{id} */
export async function removeContainer(call: EngineRequestContext): Promise<void> {
  const container = requireContainer(call, param(call))
  const { config } = container
  const state = stateOf(call.parts, container)
  if ((state === 'running' || state === 'restarting') && !isOn(call, 'force')) {
    throw new CodedError(
      'conflict',
      `cannot remove container "/${config.name}": container is ${state}: stop the container before removing or force remove`,
    )
  }
  const options = { hasVolumes: isOn(call, 'v'), isForced: isOn(call, 'force') }
  await call.parts.runtime.containers.remove(config.id, call.signal, options)
  sendNothing(call, 204)
}

/** POST /containers/prune */
export async function pruneContainers(call: EngineRequestContext): Promise<void> {
  const filters = parseFilters(call.query.get('filters') ?? undefined)
  const { parts, signal } = call
  const isMeant = matchesPrune(filters, parts.clock.nowMs())
  // A container that is waiting to be restarted is not pruned.
  const isIdle = (container: Container): boolean =>
    ['created', 'exited'].includes(stateOf(parts, container))
  const ids: string[] = []
  let SpaceReclaimed = 0
  for (const { config } of parts.runtime.containers.list()) {
    const { SizeRw } = isMeant(config) ? await sizesOf(parts, config) : { SizeRw: 0 }
    // Look up the container again, because it may have been started while sizes were being
    // computed.
    const found = parts.runtime.containers.find(config.id)
    if (found === undefined || !isMeant(config) || !isIdle(found)) continue
    await parts.runtime.containers.remove(config.id, signal, { isForced: false })
    ids.push(config.id)
    SpaceReclaimed += SizeRw
  }
  parts.events.addPrune('container', SpaceReclaimed)
  sendJson(call, 200, { ContainersDeleted: ids.length === 0 ? null : ids, SpaceReclaimed })
}

/** POST /containers/{id}/rename */
export async function renameContainer(call: EngineRequestContext): Promise<void> {
  const { config } = requireContainer(call, param(call))
  const name = call.query.get('name')?.replace(/^\//, '') ?? ''
  checkName(name)
  await call.parts.runtime.containers.rename(config.id, name)
  call.parts.events.addContainer('rename', { ...config, name }, { oldName: `/${config.name}` })
  sendNothing(call, 204)
}

/** POST /containers/{id}/update changes the resource limits and the restart policy. */
export async function updateContainer(call: EngineRequestContext): Promise<void> {
  const { parts } = call
  const { config } = requireContainer(call, param(call))
  const kept = loadCreateRequest(parts, config.id)
  const plan = planUpdate(record(kept['HostConfig']), withDockerNames(await readJson(call)))
  if (plan.hasNewLimits) await parts.runtime.containers.limit(config.id, plan.limits)
  await parts.runtime.containers.changeRequest(config.id, { ...kept, HostConfig: plan.host })
  parts.events.addContainer('update', config)
  const warnings = [...parts.runtime.cgroups.discarded(plan.limits), ...plan.warnings]
  sendJson(call, 200, { Warnings: warnings.length === 0 ? null : warnings })
}

/** POST /containers/{id}/pause and /unpause */
export const pauseContainer = freezeContainer(true)
export const unpauseContainer = freezeContainer(false)

function freezeContainer(isFrozen: boolean): (call: EngineRequestContext) => Promise<void> {
  return async (call) => {
    const { config } = requireContainer(call, param(call))
    call.parts.runtime.containers.freeze(config.id, isFrozen)
    sendNothing(call, 204)
  }
}

/** POST /containers/{id}/resize */
export async function resizeContainer(call: EngineRequestContext): Promise<void> {
  const { config } = requireContainer(call, param(call))
  const size = readSize(call)
  const terminal = call.parts.runtime.containers.terminal(config.id)
  terminal.resize(size)
  terminal.stream.destroy()
  const attributes = { height: String(size.rows), width: String(size.columns) }
  call.parts.events.addContainer('resize', config, attributes)
  sendNothing(call)
}

/** POST /containers/{id}/wait sends the headers immediately, and the exit code once it is known. */
export async function waitContainer(call: EngineRequestContext): Promise<void> {
  const { config, state } = requireContainer(call, param(call))
  const condition = call.query.get('condition') ?? 'not-running'
  if (!['not-running', 'next-exit', 'removed'].includes(condition)) {
    throw new CodedError('bad-request', `invalid condition: ${JSON.stringify(condition)}`)
  }
  call.response.writeHead(200, { 'Content-Type': 'application/json' })
  call.response.flushHeaders()
  const hasEnded = condition === 'not-running' && state.status !== 'running'
  const { containers } = call.parts.runtime
  // Wait for the next exit. If the container is removed first, use its last exit status.
  const next = hasEnded
    ? { state }
    : await nextEvent(
        containers,
        ({ type, container }) =>
          container.config.id === config.id && (type === 'ended' || type === 'removed'),
        call.signal,
      )
  if (condition === 'removed' && containers.find(config.id) !== undefined) {
    const isRemoved = ({ type, container }: ContainerEvent): boolean =>
      type === 'removed' && container.config.id === config.id
    await nextEvent(containers, isRemoved, call.signal)
  }
  if (next === undefined || call.signal.aborted) return
  const end = next.state
  // If the container failed to start, omit the error from this response. The response to the start
  // request already contains that error, and the CLI would otherwise print it twice.
  const hasRun = end.startedAtMs !== undefined
  const error = end.error === undefined || !hasRun ? undefined : { Message: end.error }
  call.response.end(`${JSON.stringify({ StatusCode: end.exitCode, Error: error })}\n`)
}

function notModified(call: EngineRequestContext): void {
  call.response.writeHead(304).end()
}
