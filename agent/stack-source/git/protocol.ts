// Speaks Git's protocol over HTTP (gitprotocol-http in Git's manual). A GET request returns the
// server's capabilities, and each command is one POST request. A server without version 2
// (gitprotocol-v2) responds in version 0 (gitprotocol-pack), and lists its references at once.
//
//   packet = four hexadecimal digits with the length of the whole packet, then the payload
//   0000 ends a message, and 0001 separates its sections

import { CodedError } from '../../../core/base/error.ts'
import { sanitizeText } from '../../../core/base/text.ts'
import type { SourceContext } from './contracts.ts'
import { authorizationOf, checkSourceUrl, withSourceHttp } from './source-http.ts'

export type ObjectFormat = 'sha1' | 'sha256'

export interface GitServer {
  readonly format: ObjectFormat
  /** True if the server can leave out the files of a commit, and send single files later. */
  readonly canFilter: boolean
  /** Lists at least the references with these names, as lines of the command `ls-refs`. */
  readonly listRefs: (names: readonly string[]) => Promise<readonly string[]>
  /** Requests objects with arguments such as "deepen 1", and returns the payloads of the response. */
  readonly fetch: (
    ids: readonly string[],
    args: readonly string[],
    responseBytesMax: number,
  ) => Promise<Iterable<Buffer>>
}

type Post = (body: string, responseBytesMax: number) => Promise<Iterable<Buffer>>

/** This size leaves room for 40,000 references. */
const refsBytesMax = 4 * 2 ** 20
/** A server that predates SHA-256 rejects the capability object-format, so SHA-1 is never named. */
const sha256Capability = 'object-format=sha256'
/** Azure Repos requires multi_ack, which changes nothing for a client that has no objects. */
const version0Capabilities = [
  'multi_ack',
  'multi_ack_detailed',
  'side-band-64k',
  'ofs-delta',
  'shallow',
  'no-progress',
  'filter',
  sha256Capability,
]

export async function withGitServer<T>(
  login: { readonly url: string; readonly auth: string | undefined; readonly timeoutMs: number },
  context: SourceContext,
  work: (server: GitServer) => Promise<T>,
): Promise<T> {
  const url = checkSourceUrl(login.url)
  const authorization = authorizationOf(login.auth, url, 'git')
  const session = { url, authorization, timeoutMs: login.timeoutMs }
  return await withSourceHttp(session, context, async (send) => {
    const base = `${url.origin}${url.pathname.replace(/\/$/, '')}`
    const headers = { 'Git-Protocol': 'version=2' }
    const first = await send(new URL(`${base}/info/refs?service=git-upload-pack`), {
      headers,
      responseBytesMax: refsBytesMax,
    })
    if (!/^[\da-f]{4}(# service=|version )/.test(first.body.toString('latin1', 0, 20))) {
      const text = `${base} is not a Git repository; use the URL that "git clone" accepts`
      throw new CodedError('not-supported', text)
    }
    const lines = Array.from(readPackets(first.body), lineOf)
    const isVersion2 = lines.includes('version 2')
    const post: Post = async (body, responseBytesMax) => {
      // As in Git, a redirect of the first request moves the whole repository.
      const response = await send(new URL('../git-upload-pack', first.url), {
        headers: {
          ...(isVersion2 ? headers : {}),
          'Content-Type': 'application/x-git-upload-pack-request',
          Accept: 'application/x-git-upload-pack-result',
        },
        body,
        responseBytesMax,
      })
      return readPackets(response.body)
    }
    return await work(isVersion2 ? version2(lines, post) : version0(lines, post))
  })
}

function version2(lines: readonly string[], post: Post): GitServer {
  const offered = lines.find((line) => line.startsWith('fetch='))?.split(/[= ]/) ?? []
  requireCapabilities(offered, ['shallow'])
  const format = lines.includes(sha256Capability) ? 'sha256' : 'sha1'
  const request = (command: string, args: readonly string[]): string => {
    const head = [`command=${command}`, ...(format === 'sha1' ? [] : [sha256Capability])]
    return `${head.map(formatPacket).join('')}0001${args.map(formatPacket).join('')}0000`
  }
  return {
    format,
    canFilter: offered.includes('filter'),
    listRefs: async (names) => {
      const args = ['peel', 'symrefs', ...names.map((name) => `ref-prefix ${name}`)]
      return Array.from(await post(request('ls-refs', args), refsBytesMax), lineOf)
    },
    fetch: (ids, args, responseBytesMax) => {
      const all = [...ids.map((id) => `want ${id}`), ...args, 'ofs-delta', 'no-progress', 'done']
      return post(request('fetch', all), responseBytesMax)
    },
  }
}

/** Each line is "ID NAME". The first reference is followed by a zero byte and the capabilities. */
function version0(lines: readonly string[], post: Post): GitServer {
  const offered =
    lines
      .find((line) => line.includes('\0'))
      ?.split('\0')[1]
      ?.split(' ') ?? []
  // An empty repository may list no capabilities.
  if (offered.length > 0) requireCapabilities(offered, ['shallow', 'side-band-64k'])
  const chosen = version0Capabilities.filter((each) => offered.includes(each)).join(' ')
  const head = offered.find((each) => each.startsWith('symref=HEAD:'))?.split(':')[1]
  const idOf = (name: string): string | undefined =>
    lines.find((line) => line.split(/[ \0]/, 2)[1] === name)?.split(' ')[0]
  return {
    format: offered.includes(sha256Capability) ? 'sha256' : 'sha1',
    canFilter:
      offered.includes('filter') &&
      offered.some((each) => /^allow-(reachable|any)-sha1-in-want$/.test(each)),
    listRefs: async (names) =>
      names.flatMap((name) => {
        const id = idOf(`${name}^{}`) ?? idOf(name)
        const target = name === 'HEAD' && head !== undefined ? ` symref-target:${head}` : ''
        return id === undefined ? [] : [`${id} ${name}${target}`]
      }),
    fetch: ([first, ...others], args, responseBytesMax) => {
      const all = [`want ${first} ${chosen}`, ...others.map((id) => `want ${id}`), ...args]
      return post(`${all.map(formatPacket).join('')}0000${formatPacket('done')}`, responseBytesMax)
    },
  }
}

function requireCapabilities(offered: readonly string[], needed: readonly string[]): void {
  const missing = needed.find((each) => !offered.includes(each))
  if (missing === undefined) return
  const text = `the Git server lacks the capability "${missing}"; upgrade the server, or follow a mirror of the repository`
  throw new CodedError('not-supported', text)
}

function formatPacket(line: string): string {
  return `${(Buffer.byteLength(line) + 5).toString(16).padStart(4, '0')}${line}\n`
}

/** Yields the payloads of a response. Throws if it is incomplete or reports an error. */
export function* readPackets(body: Buffer): Generator<Buffer> {
  let length = -1
  for (let at = 0; at < body.length; at += Math.max(length, 4)) {
    const digits = body.toString('latin1', at, at + 4)
    length = /^[\da-f]{4}$/i.test(digits) ? Number.parseInt(digits, 16) : -1
    if (length < 0 || length === 3 || at + length > body.length) {
      throw damaged('a packet has an invalid length')
    }
    if (length <= 4) continue
    const payload = body.subarray(at + 4, at + length)
    if (payload.toString('latin1', 0, 4) === 'ERR ') throw serverError(payload.subarray(4))
    yield payload
  }
  if (length !== 0) throw damaged('it ends too early')
}

export function lineOf(payload: Buffer): string {
  return payload.toString().replace(/\n$/, '')
}

/** Returns the error that the server reported. `detail.isGone` means that a commit is unknown. */
export function serverError(payload: Buffer): CodedError {
  const text = sanitizeText(lineOf(payload), 200)
  const detail = { isGone: text.includes('not our ref') }
  return new CodedError('unavailable', `the Git server reports: ${text}`, { detail })
}

export function damaged(problem: string): CodedError {
  return new CodedError('damaged-data', `the response of the Git server is invalid: ${problem}`)
}
