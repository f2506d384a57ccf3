// Finds and pulls images through Docker, on behalf of image-pulls.ts.

import { CodedError, hasCode } from '../../../core/base/error.ts'
import { type JsonRecord, record, text } from '../../../core/base/loose-json.ts'
import { parseLayerReport } from '../../../core/object/image-download.ts'
import { explainEngine, isBriefRefusal } from '../../../core/spec/pull-faults.ts'
import { padAuth } from '../../../core/spec/registry-login.ts'
import type { Clock } from '../../base/clock.ts'
import { parseJsonLines } from '../json-lines.ts'
import type { PullSource, WantedImage } from '../pull-source.ts'
import { imageOf } from '../task-container.ts'
import type { DockerClient } from './docker-client.ts'
import { isNoSpaceMessage } from './docker-space.ts'

/** Docker's classic image store retries no manifest, and containerd retries without a pause. */
const retryPausesMs = [500, 1_500, 4_000]

export function dockerImages(client: DockerClient, clock: Pick<Clock, 'sleep'>): PullSource {
  async function idOf(name: string, signal: AbortSignal): Promise<string | undefined> {
    try {
      const path = `/images/${encodeURIComponent(name)}/json`
      return text(record(await client.call({ method: 'GET', path }, signal))['Id'])
    } catch (error) {
      if (hasCode(error, 'not-found')) return undefined
      throw error
    }
  }

  /** Pulls the image. Returns the reason for a failure, or undefined on success. */
  async function pullFailure(
    wanted: WantedImage,
    { signal, onAnswer }: Parameters<PullSource['pull']>[1],
  ): Promise<string | undefined> {
    try {
      for await (const line of await request(wanted, signal)) {
        onAnswer(parseLayerReport(line))
        const error = failureOf(line)
        if (error !== '') return error
      }
      return undefined
    } catch (error) {
      // Losing the connection to Docker does not mean that the image is unavailable, so that error
      // is rethrown.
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
      // An image that has never been in a registry is referenced by its image ID. If the image's
      // tag refers to the same image on this node, the tag is used instead, because it is more
      // readable.
      const byTag = imageOf({ image: tagged })
      const idByTag = await idOf(byTag, signal)
      if (idByTag === digest) return { name: byTag, id: digest }
      if ((await idOf(digest, signal)) === digest) return { name: digest, id: digest }
      // An image that was copied from another node has a special name that contains its digest, so
      // that name is tried too (see docker-image-exchange.ts).
      const brought = digestName(digest)
      const idBrought = await idOf(brought, signal)
      if (idBrought === undefined) return undefined
      return { name: idBrought === idByTag ? byTag : brought, id: idBrought }
    },
    pull: async (wanted, options) => {
      let failure = await pullFailure(wanted, options)
      for (const pauseMs of retryPausesMs) {
        if (failure === undefined || !isBriefRefusal(failure)) break
        await clock.sleep(pauseMs, options.signal)
        failure = await pullFailure(wanted, options)
      }
      if (failure === undefined) return {}
      if (isNoSpaceMessage(failure))
        return { failure, obstacle: new CodedError('disk-full', failure) }
      const { text: words, isUnreachable } = explainEngine(failure)
      return { failure: words, isUnreachable }
    },
  }
}

/** Returns the local name of an image that was fetched from another node by digest. */
export function digestName(digest: string): string {
  return `skep.local/image:${digest.slice(digest.indexOf(':') + 1)}`
}

/** Returns the error in a line of Docker's progress stream, or '' if the line has no error. */
export function failureOf(line: JsonRecord): string {
  // The older `error` field is deprecated since API 1.48.
  return text(record(line['errorDetail'])['message']) || text(line['error'])
}
