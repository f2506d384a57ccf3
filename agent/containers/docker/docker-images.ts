// Finds and pulls images through Docker, on behalf of image-pulls.ts.

import { CodedError, hasCode } from '../../../core/base/error.ts'
import { type JsonRecord, record, text } from '../../../core/base/loose-json.ts'
import { parseLayerReport } from '../../../core/object/image-download.ts'
import { explainEngine, isBriefRefusal } from '../../../core/spec/pull-faults.ts'
import { padAuth } from '../../../core/spec/registry-login.ts'
import type { Clock } from '../../base/clock.ts'
import { formatPlatform, type ImagePlatform } from '../images/platform.ts'
import { parseJsonLines } from '../json-lines.ts'
import type { FoundImage, PullSource, WantedImage } from '../pull-source.ts'
import { imageOf } from '../task-container.ts'
import type { DockerClient } from './docker-client.ts'
import { isNoSpaceMessage } from './docker-space.ts'

/** Docker's classic image store retries no manifest, and containerd retries without a pause. */
const retryPausesMs = [500, 1_500, 4_000]

export function dockerImages(client: DockerClient, clock: Pick<Clock, 'sleep'>): PullSource {
  async function inspect(name: string, signal: AbortSignal): Promise<FoundImage | undefined> {
    try {
      const path = `/images/${encodeURIComponent(name)}/json`
      const json = record(await client.call({ method: 'GET', path }, signal))
      return { name, id: text(json['Id']), architecture: text(json['Architecture']) }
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
    { image, auth, platform }: WantedImage,
    signal: AbortSignal,
  ): Promise<AsyncIterable<JsonRecord>> {
    const { domain, path, tag, digest } = image
    const { body } = await client.stream(
      {
        method: 'POST',
        path: '/images/create',
        query: {
          fromImage: `${domain}/${path}`,
          tag: digest ?? tag ?? 'latest',
          ...platformQuery(platform),
        },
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
      const found = await inspect(name, signal)
      if (found !== undefined || digest === undefined) return found
      // An image that has never been in a registry is referenced by its image ID. If the image's
      // tag refers to the same image on this node, the tag is used instead, because it is more
      // readable.
      const byTag = await inspect(imageOf({ image: tagged }), signal)
      if (byTag?.id === digest) return byTag
      const byId = await inspect(digest, signal)
      if (byId?.id === digest) return byId
      // An image that was copied from another node has a special name that contains its digest, so
      // that name is tried too (see docker-image-exchange.ts).
      const brought = await inspect(digestName(digest), signal)
      return brought?.id === byTag?.id ? byTag : brought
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

export function platformQuery(platform: ImagePlatform | undefined): Record<string, string> {
  return platform === undefined ? {} : { platform: formatPlatform(platform) }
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
