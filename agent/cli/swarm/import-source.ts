// Reads a Docker Swarm for `agent swarm import`. The client is private to this file, and sends only
// GET requests, except to run `cat` on the file of a secret. The route for archives cannot replace
// that, because it returns the empty file on which the secret is mounted.

import { type CodedError, hasCode } from '../../../core/base/error.ts'
import { limits } from '../../../core/base/limits.ts'
import { list, record, text } from '../../../core/base/loose-json.ts'
import type { Responses, SecretFile } from '../../../core/import/snapshot.ts'
import { readPrefix } from '../../../net/base/streams.ts'
import { FrameDecoder } from '../../base/log-frames.ts'
import { ApiClient, formatFilters, type Query } from '../api.ts'
import type { InfoJson, ServiceJson } from '../api-json.ts'
import { exitError, unlessFailing } from '../command.ts'

/** A Swarm without a quorum does not respond to some requests. */
const answerMsMax = 60_000
/** Output that is cut off here is too large for a secret, and fails its validation. */
const outputBytesMax = 2 * limits.secretBytesMax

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

  /** Returns undefined if the file cannot be read, for example because the image has no `cat`. */
  readSecret(file: SecretFile): Promise<Uint8Array | undefined> {
    return unlessFailing(this.#cat(file))
  }

  async #cat({ containerId, path, user }: SecretFile): Promise<Uint8Array | undefined> {
    const signal = AbortSignal.timeout(answerMsMax)
    const body = { Cmd: ['cat', path], User: user, AttachStdout: true }
    const { Id } = await this.#api.post<{ readonly Id: string }>(
      `/containers/${containerId}/exec`,
      { body, signal },
    )
    const output = await this.#api.stream('POST', `/exec/${Id}/start`, { body: {}, signal })
    const frames = new FrameDecoder().push(await readPrefix(output.body, outputBytesMax))
    const { ExitCode, Running } = record(await this.#get(`/exec/${Id}/json`))
    return ExitCode === 0 && Running === false
      ? Buffer.concat([...frames].map(({ bytes }) => bytes))
      : undefined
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
