// Starts a clone of a task's container on restored data, and waits until the clone is healthy. The
// clone has no network, ports, devices or host namespaces. It can read the task's secrets and its
// read-only bind mounts. Every other volume or directory is replaced by an empty volume.

import { CodedError, hasCode } from '../../../core/base/error.ts'
import { type JsonRecord, list, record, text } from '../../../core/base/loose-json.ts'
import { array, parseAs } from '../../../core/base/schema.ts'
import { minuteMs } from '../../../core/base/time.ts'
import { cleanPath, isSystemPath, isWithin } from '../../../core/object/volume/task-storage.ts'
import { mountJson } from '../../../core/spec/container-json.ts'
import { describeUnkept, findUnkeptVolumes } from '../../../core/spec/image-volumes.ts'
import { readBytes } from '../../../net/base/streams.ts'
import type { Clock } from '../../base/clock.ts'
import { FrameDecoder } from '../../base/log-frames.ts'
import { accessPath } from '../../base/path-process.ts'
import type { DockerClient } from '../../containers/docker/docker-client.ts'
import { subpathMount } from '../../containers/docker/docker-storage.ts'
import { findNestedVolumes } from '../../containers/nested-volumes.ts'
import { excerptOf, sourceOf } from './task-containers.ts'

export interface TestContainer {
  readonly name: string
  /** The ID of the container to clone. */
  readonly originalId: string
  /** Maps each volume or directory to the one that holds its restored data. */
  readonly restored: ReadonlyMap<string, string>
  readonly clock: Clock
}

/** A container without a health check passes if it runs for this long. */
const survivalMs = 10_000
const healthyMsMax = 60 * minuteMs
const pollMs = 500

const configFields = ['Hostname', 'User', 'Env', 'Cmd', 'Entrypoint', 'WorkingDir', 'Healthcheck']
const hostFields = [
  ...['CapAdd', 'CapDrop', 'GroupAdd', 'Init', 'ReadonlyRootfs', 'SecurityOpt', 'ShmSize'],
  ...['Memory', 'MemorySwap', 'NanoCpus', 'PidsLimit', 'Ulimits'],
]

/** Resolves with a sentence that says what was tested. The caller removes the container. */
export async function runTestContainer(
  client: DockerClient,
  { name, originalId, restored, clock }: TestContainer,
  signal: AbortSignal,
): Promise<string> {
  const inspect = async (id: string): Promise<JsonRecord> =>
    record(await client.call({ method: 'GET', path: `/containers/${id}/json` }, signal))
  const original = await inspect(originalId)
  const path = `/images/${text(original['Image'])}/json`
  const image = record(record(await client.call({ method: 'GET', path }, signal))['Config'])
  const imageVolumes = Object.keys(record(image['Volumes']))
  checkUsed(original, restored, imageVolumes)
  const body = await cloneRequest(original, restored, imageVolumes)
  // An aborted request could still create the container after the caller has tried to remove it.
  const create = { method: 'POST', path: '/containers/create', query: { name }, body } as const
  await client.slowCall(create, new AbortController().signal)
  await client.slowCall({ method: 'POST', path: `/containers/${name}/start` }, signal)
  const fail = async (problem: string): Promise<never> => {
    const log = excerptOf(await lastLines(client, name, signal).catch(() => ''))
    throw new CodedError('engine', `a container with the restored data ${problem}${log}`)
  }
  for (const startMs = clock.steadyMs(); ; await clock.sleep(pollMs, signal)) {
    const { Running, ExitCode, Health } = record((await inspect(name))['State'])
    const [health, elapsedMs] = [text(record(Health)['Status']), clock.steadyMs() - startMs]
    if (Running !== true) await fail(`exited with code ${ExitCode}`)
    if (health === 'healthy') return 'A container became healthy with the restored data.'
    if (health === 'unhealthy') await fail('failed its health check')
    if (elapsedMs > healthyMsMax) await fail('did not become healthy within one hour')
    if (health === '' && elapsedMs >= survivalMs) {
      return `A container without a health check ran for ${survivalMs / 1000} seconds with the restored data.`
    }
  }
}

/** Throws if the program would ignore the restored data, and become healthy with an empty directory. */
function checkUsed(
  original: JsonRecord,
  restored: TestContainer['restored'],
  imageVolumes: readonly string[],
): void {
  const { Env, Cmd, Entrypoint } = record(original['Config'])
  const json = list(record(original['HostConfig'])['Mounts'])
  const mounts = parseAs(array(mountJson, 'listItemsMax'), json, { name: 'Mounts' })
  const args = [Env, Cmd, Entrypoint].flatMap((each) => list(each)).map(text)
  const unkept = findUnkeptVolumes({ image: '', mounts, args }, imageVolumes).find(
    (each) => each.type === 'misplaced' && restored.has(each.mount.source ?? ''),
  )
  if (unkept === undefined) return
  const problem = `a container would not use the restored data: ${describeUnkept(unkept)}; see "agent status"`
  throw new CodedError('failed-precondition', problem)
}

/** Removes the container and its anonymous volumes, if it exists. */
export async function removeTestContainer(
  client: DockerClient,
  name: string,
  signal: AbortSignal,
): Promise<void> {
  const query = { force: true, v: true }
  try {
    await client.slowCall({ method: 'DELETE', path: `/containers/${name}`, query }, signal)
  } catch (error) {
    if (!hasCode(error, 'not-found')) throw error
  }
}

/** Returns the body of POST /containers/create for the clone of an inspected container. */
export async function cloneRequest(
  original: JsonRecord,
  restored: TestContainer['restored'],
  imageVolumes: readonly string[],
): Promise<object> {
  const pick = (from: JsonRecord, names: readonly string[]): JsonRecord =>
    Object.fromEntries(names.map((name) => [name, from[name] ?? undefined]))
  const host = record(original['HostConfig'])
  const mounts = list(host['Mounts'])
  // The built-in runtime ignores a VOLUME below a task's named volume, but not for other containers.
  const mounted = list(original['Mounts']).map((mount) => record(mount)['Destination'])
  const nested = findNestedVolumes(
    parseAs(array(mountJson, 'listItemsMax'), mounts, { name: 'Mounts' }),
    imageVolumes.filter((path) => !mounted.includes(cleanPath(path))),
  ).map((volume) => mountJson.format(subpathMount(volume)))
  const Mounts = (
    await Promise.all([...mounts, ...nested].map((mount) => isolate(record(mount), restored)))
  ).flat()
  return {
    ...pick(record(original['Config']), configFields),
    Image: original['Image'],
    HostConfig: {
      ...pick(host, hostFields),
      NetworkMode: 'none',
      LogConfig: { Type: 'json-file' },
      Mounts,
    },
  }
}

async function isolate(
  mount: JsonRecord,
  restored: TestContainer['restored'],
): Promise<readonly JsonRecord[]> {
  const { Type, Target, ReadOnly, VolumeOptions } = mount
  if (Type !== 'bind' && Type !== 'volume') return [mount]
  const source = sourceOf(mount)
  const Source = restored.get(source)
  if (Source !== undefined) {
    const { Subpath } = record(VolumeOptions)
    const options = Type === 'volume' ? { VolumeOptions: { NoCopy: true, Subpath } } : {}
    return [{ Type, Source, Target, ReadOnly, ...options }]
  }
  const empty = [{ Type: 'volume', Target }]
  if (Type === 'volume') return empty
  const stats = await accessPath('describe', [source])
  const overlaps = (name: string): boolean => isWithin(name, source) || isWithin(source, name)
  // A read-only mount does not prevent connections to a socket or writes to a device.
  const isSafe =
    stats?.isFile === true ||
    (stats?.isDirectory === true && ReadOnly === true && !isSystemPath(source))
  if (isSafe && ![...restored.keys()].some(overlaps)) return [{ ...mount, ReadOnly: true }]
  return stats?.isDirectory === true ? empty : []
}

async function lastLines(client: DockerClient, name: string, signal: AbortSignal): Promise<string> {
  const query = { stdout: true, stderr: true, tail: 3 }
  const log = await client.stream(
    { method: 'GET', path: `/containers/${name}/logs`, query },
    signal,
  )
  const frames = [...new FrameDecoder().push(await readBytes(log.body))]
  return Buffer.concat(frames.map(({ bytes }) => bytes)).toString()
}
