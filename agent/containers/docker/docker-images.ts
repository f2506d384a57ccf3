// Images of a Docker engine, for image-pulls.ts.

import { CodedError, hasCode } from '../../../core/base/error.ts'
import { type JsonRecord, record, text } from '../../../core/base/loose-json.ts'
import { explainEngine } from '../../../core/spec/pull-faults.ts'
import { padAuth } from '../../../core/spec/registry-login.ts'
import { parseJsonLines } from '../json-lines.ts'
import type { PullSource, WantedImage } from '../pull-source.ts'
import { imageOf } from '../task-container.ts'
import type { DockerClient } from './docker-client.ts'

export function dockerImages(client: DockerClient): PullSource {
  async function idOf(name: string, signal: AbortSignal): Promise<string | undefined> {
    try {
      const path = `/images/${encodeURIComponent(name)}/json`
      return text(record(await client.call({ method: 'GET', path }, signal))['Id'])
    } catch (error) {
      if (hasCode(error, 'not-found')) return undefined
      throw error
    }
  }

  /** Why the pull failed; undefined when it went well. */
  async function pullFailure(
    wanted: WantedImage,
    { signal, onAnswer }: Parameters<PullSource['pull']>[1],
  ): Promise<string | undefined> {
    try {
      for await (const line of await request(wanted, signal)) {
        onAnswer()
        const error = failureOf(line)
        if (error !== '') return error
      }
      return undefined
    } catch (error) {
      // An engine that went away is no verdict about the image.
      if (error instanceof CodedError && error.code !== 'unavailable' && !signal.aborted) {
        return error.message
      }
      throw error
    }
  }

  async function request(
    { image, auth }: WantedImage,
    signal: AbortSignal,
  ): Promise<AsyncIterable<JsonRecord>> {
    const { domain, path, tag, digest } = image
    const { body } = await client.stream(
      {
        method: 'POST',
        path: '/images/create',
        query: { fromImage: `${domain}/${path}`, tag: digest ?? tag ?? 'latest' },
        headers: auth === undefined ? {} : { 'x-registry-auth': padAuth(auth) },
      },
      signal,
    )
    return parseJsonLines(body)
  }

  return {
    find: async (image, signal) => {
      const { domain, path, tag, digest } = image
      const tagged = `${domain}/${path}${tag === undefined ? '' : `:${tag}`}`
      const name = imageOf({ image: digest === undefined ? tagged : `${tagged}@${digest}` })
      const id = await idOf(name, signal)
      if (id !== undefined) return { name, id }
      if (digest === undefined) return undefined
      // An image that was in no registry is pinned by its id. People like to read its name.
      const byTag = imageOf({ image: tagged })
      const idByTag = await idOf(byTag, signal)
      if (idByTag === digest) return { name: byTag, id: digest }
      if ((await idOf(digest, signal)) === digest) return { name: digest, id: digest }
      // From another node: see docker-image-exchange.ts.
      const brought = digestName(digest)
      const idBrought = await idOf(brought, signal)
      if (idBrought === undefined) return undefined
      return { name: idBrought === idByTag ? byTag : brought, id: idBrought }
    },
    pull: async (wanted, options) => {
      const failure = await pullFailure(wanted, options)
      if (failure === undefined) return {}
      const { text: words, isUnreachable } = explainEngine(failure)
      return { failure: words, isUnreachable }
    },
  }
}

/** What this engine calls an image that came from another node, which was asked for it by that digest. */
export function digestName(digest: string): string {
  return `skep.local/image:${digest.slice(digest.indexOf(':') + 1)}`
}

/** What a line of an engine's progress says has gone wrong; '' if nothing has. */
export function failureOf(line: JsonRecord): string {
  // `error` is the older one, and deprecated from API 1.48 on.
  return text(record(line['errorDetail'])['message']) || text(line['error'])
}
