// Reads a Docker Swarm for `agent swarm import`. The client is private to this file and has no
// method that changes anything. Even secrets are read with GET, from the files of running tasks.

import { type CodedError, hasCode } from '../../../core/base/error.ts'
import { limits } from '../../../core/base/limits.ts'
import { list, record, text } from '../../../core/base/loose-json.ts'
import type { SecretFile } from '../../../core/import/objects.ts'
import type { Responses } from '../../../core/import/snapshot.ts'
import { readPrefix } from '../../../net/base/streams.ts'
import { ApiClient, formatFilters, type Query } from '../api.ts'
import type { InfoJson, ServiceJson } from '../api-json.ts'
import { exitError, unlessFailing } from '../command.ts'

/** A Swarm without a quorum does not respond to some requests. */
const answerMsMax = 60_000
const blockBytes = 512

export class SwarmSource {
  readonly #api: ApiClient

  constructor(host: string) {
    this.#api = new ApiClient(host)
  }

  /** Throws unless the host is a manager of a Docker Swarm. */
  async read(): Promise<Responses> {
    const { host } = this.#api
    const refuse = (problem: string): CodedError =>
      exitError(
        `${host} ${problem}: use --from with the Docker socket of a Swarm manager, such as unix:///var/run/docker.sock or ssh://HOST/var/run/docker.sock`,
        1,
      )
    const info = await this.#get<InfoJson>('/info').catch((error: unknown) => {
      const { cause } = hasCode(error, 'unavailable') ? error : {}
      throw cause instanceof Error ? refuse(`cannot be reached (${cause.message})`) : error
    })
    if (info.Agent !== undefined) throw refuse('is a Skep agent')
    if (info.Swarm?.ControlAvailable !== true)
      throw refuse(
        info.Swarm?.LocalNodeState === 'active'
          ? 'is a worker'
          : 'is not an active node of a Swarm',
      )
    const responses = await readLists(info, (path) => this.#get(path))
    // The networks `host` and `bridge` have IDs of their own in Swarm, which the list leaves out.
    const networks = [...list(responses.networks)]
    for (const { Spec } of responses.services) {
      for (const { Target = '' } of Spec?.TaskTemplate?.Networks ?? Spec?.Networks ?? []) {
        if (networks.some((each) => record(each)['Id'] === Target)) continue
        networks.push(await this.#get(`/networks/${encodeURIComponent(Target)}`))
      }
    }
    return { ...responses, networks }
  }

  /** Returns the names of the networks to which standalone containers are attached. */
  async attachedNetworks(): Promise<readonly string[]> {
    const filters = formatFilters({ runtime: ['attachment'], 'desired-state': ['running'] })
    return list(await unlessFailing(this.#get('/tasks', { filters })))
      .flatMap((task) => list(record(task)['NetworksAttachments']))
      .map((each) => text(record(record(record(each)['Network'])['Spec'])['Name']))
  }

  /** Returns the VOLUME paths of an image, or undefined if this engine lacks the image. */
  async imageVolumes(image: string): Promise<readonly string[] | undefined> {
    const found = await unlessFailing(this.#get(`/images/${encodeURIComponent(image)}/json`))
    return found === undefined
      ? undefined
      : Object.keys(record(record(record(found)['Config'])['Volumes']))
  }

  /** Returns undefined if the file cannot be read, for example because its task has just stopped. */
  async readSecret({ containerId, path }: SecretFile): Promise<Uint8Array | undefined> {
    const request = { query: { path }, signal: AbortSignal.timeout(answerMsMax) }
    const answer = await unlessFailing(
      this.#api.stream('GET', `/containers/${containerId}/archive`, request),
    )
    const archive =
      answer && (await unlessFailing(readPrefix(answer.body, 4 * limits.secretBytesMax)))
    return archive && firstFile(archive)
  }

  close(): void {
    this.#api.close()
  }

  #get<T>(path: string, query: Query = {}): Promise<T> {
    return this.#api.get<T>(path, { query, signal: AbortSignal.timeout(answerMsMax) })
  }
}

/** Reads the objects of either cluster. */
export async function readLists(
  info: InfoJson,
  get: <T>(path: string) => Promise<T>,
): Promise<Responses & { readonly services: readonly ServiceJson[] }> {
  // The services come first, because the objects that a service uses cannot be removed.
  return {
    info,
    services: await get<readonly ServiceJson[]>('/services'),
    tasks: await get('/tasks'),
    nodes: await get('/nodes'),
    networks: await get('/networks'),
    secrets: await get('/secrets'),
    configs: await get('/configs'),
  }
}

/** Returns the first member of a tar archive, if that member is a complete regular file. */
function firstFile(archive: Buffer): Uint8Array | undefined {
  const type = archive.toString('latin1', 156, 157)
  const sizeBytes = Number.parseInt(archive.toString('latin1', 124, 136), 8)
  if (!(sizeBytes >= 0 && blockBytes + sizeBytes <= archive.length)) return undefined
  if (type === '0') return archive.subarray(blockBytes, blockBytes + sizeBytes)
  // An extended header precedes a file with a long name or with attributes.
  const next = blockBytes * (1 + Math.ceil(sizeBytes / blockBytes))
  return type === 'x' || type === 'L' ? firstFile(archive.subarray(next)) : undefined
}
