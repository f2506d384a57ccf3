// Delays a task while a Docker Swarm container on the same engine uses the task's data or host
// ports. This happens when a user migrates the same stacks from Swarm. Waiting ensures that two
// databases never write to one volume, and that the host port is free when the task starts.
//
// A task also waits for a subnet, because Docker cannot have two networks with the same addresses.
// The waits have no time limit, because a failure would use up the task's restart attempts.

import { overlaps, parseCidr } from '../../../core/base/address.ts'
import { CodedError } from '../../../core/base/error.ts'
import { list, number, record, text, texts } from '../../../core/base/loose-json.ts'
import { namespaceLabel } from '../../../core/object/name-scope.ts'
import type { Task } from '../../../core/object/task.ts'
import { cleanPath } from '../../../core/object/volume/task-storage.ts'
import {
  describeVolume,
  isDirectoryName,
  sharedVolumesLabel,
} from '../../../core/object/volume/volume.ts'
import { writtenData } from '../../../core/spec/writers.ts'
import type { Clock } from '../../base/clock.ts'
import type { NetworkPlan } from '../executor.ts'
import { nodeLabel, taskLabel } from '../labels.ts'
import type { DockerClient } from './docker-client.ts'

/**
 * How long a Swarm container that is not running keeps a volume. Swarm deletes the containers of a
 * removed service immediately, so such a container normally means that Swarm is restarting its task.
 */
const restartMsMax = 60_000
const lookMs = 250

interface WaitOptions {
  readonly client: Pick<DockerClient, 'call'>
  readonly clock: Pick<Clock, 'sleep' | 'steadyMs'>
  readonly signal: AbortSignal
  /** Receives the reason for the wait whenever it changes, and '' at the end. */
  readonly onWait?: ((reason: string) => void) | undefined
}

interface Holder {
  readonly what: string
  readonly service: string
  readonly isRunning: boolean
}

/** Waits until no Swarm container uses a resource that the task needs. */
export async function awaitSwarmContainers(task: Task, options: WaitOptions): Promise<void> {
  const { client, clock, signal, onWait } = options
  const needs = needsOf(task)
  if (needs.size === 0) return
  const query = { all: true, filters: { label: [taskLabel] } }
  let seenRunningMs = clock.steadyMs()
  for (let reported = ''; ; await clock.sleep(lookMs, signal)) {
    const answer = await client.call({ method: 'GET', path: '/containers/json', query }, signal)
    const holders = list(answer).flatMap((each) => heldBy(each, task, needs))
    if (holders.some(({ isRunning }) => isRunning)) seenRunningMs = clock.steadyMs()
    const [first] = clock.steadyMs() - seenRunningMs > restartMsMax ? [] : holders
    const reason = first
      ? `waiting for Docker Swarm to release ${first.what}, and starts when ${first.service} is removed from Swarm`
      : ''
    if (reason !== reported) onWait?.(reason)
    if (first === undefined) return
    reported = reason
  }
}

/**
 * Calls `create` for a network. If that fails and Swarm has an overlapping network, the error has
 * `detail.isWait`. A Swarm manager also lists networks that it does not use, so the call is always tried.
 */
export async function besideSwarmNetworks<T>(
  { subnets }: Pick<NetworkPlan, 'subnets'>,
  { client, signal }: Pick<WaitOptions, 'client' | 'signal'>,
  create: () => Promise<T>,
): Promise<T> {
  const own = subnets.flatMap(({ subnet }) => parseCidr(subnet) ?? [])
  const query = { filters: { driver: ['overlay'] } }
  const other = list(await client.call({ method: 'GET', path: '/networks', query }, signal))
    .map(record)
    .find(({ IPAM }) =>
      list(record(IPAM)['Config'])
        .flatMap((each) => parseCidr(text(record(each)['Subnet'])) ?? [])
        .some((subnet) => own.some((each) => overlaps(each, subnet))),
    )
  try {
    return await create()
  } catch (cause) {
    if (other === undefined || !(cause instanceof CodedError) || cause.code === 'unavailable')
      throw cause
    const reason = `waiting for Docker Swarm to release subnet ${subnets[0]?.subnet}, and starts when no container on its node uses Swarm's network ${text(other['Name'])}`
    throw new CodedError('conflict', reason, { cause, detail: { isWait: true } })
  }
}

/**
 * Returns the resources that the task needs exclusively, such as "volume shop_data" and "port
 * 80/tcp".
 */
function needsOf(task: Task): ReadonlySet<string> {
  const volumes = (task.spec.container.mounts ?? []).flatMap(({ type, source, readOnly }) =>
    type === 'volume' && source !== undefined && readOnly !== true ? [`volume ${source}`] : [],
  )
  const ports = task.ports.flatMap(({ publishMode, publishedPort, protocol }) =>
    publishMode === 'host' && publishedPort !== undefined
      ? [`port ${publishedPort}/${protocol}`]
      : [],
  )
  const isSharing = task.serviceLabels[sharedVolumesLabel] === 'true'
  const directories = isSharing ? [] : writtenData(task.spec).filter(isDirectoryName)
  return new Set([...volumes, ...directories.map(describeVolume), ...ports])
}

function heldBy(answer: unknown, task: Task, needs: ReadonlySet<string>): readonly Holder[] {
  const container = record(answer)
  const labels = texts(container['Labels'])
  if (Object.hasOwn(labels, nodeLabel)) return []
  const service = labels['com.docker.swarm.service.name'] ?? 'its service'
  const written = list(container['Mounts'])
    .map(record)
    .filter(({ RW }) => RW !== false)
  // A service of another stack may stay in Swarm, and share a directory such as /srv/media.
  const stack = task.serviceLabels[namespaceLabel]
  const isPredecessor =
    service === task.serviceName || (stack !== undefined && stack === labels[namespaceLabel])
  const ports = list(container['Ports']).map(record)
  const held = [
    ...written.map(({ Name }) => `volume ${text(Name)}`),
    ...(isPredecessor ? written.map(({ Source }) => describeVolume(cleanPath(text(Source)))) : []),
    ...ports.map(({ PublicPort, Type }) => `port ${number(PublicPort)}/${text(Type)}`),
  ]
  const isRunning = ['running', 'paused'].includes(text(container['State']))
  return [...needs]
    .filter((what) => held.includes(what))
    .map((what) => ({ what, service, isRunning }))
}
