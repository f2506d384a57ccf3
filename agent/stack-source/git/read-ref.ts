// Finds the newest revision of a stack's source. This file runs in the daemon, so it imports nothing
// that unpacks or interprets the files.

import { defined } from '../../../core/base/defined.ts'
import { CodedError } from '../../../core/base/error.ts'
import { sanitizeText } from '../../../core/base/text.ts'
import { sha256 } from '../../../net/secure/crypto.ts'
import type { PolledRef, SourceContext, SourceLocation } from './contracts.ts'
import { damaged, withGitServer } from './protocol.ts'
import { authorizationOf, checkSourceUrl, withSourceHttp } from './source-http.ts'

const timeoutMs = 60_000
/** This is the size limit of a Compose file. */
const responseBytesMax = 4 * 2 ** 20

/**
 * Polls a repository with at most two requests, or a single file with one. `previous` is the result of the
 * last poll of the same URL. Throws a CodedError or the signal's reason.
 */
export async function readRef(
  { url, ref, files }: SourceLocation,
  auth: string | undefined,
  context: SourceContext & { readonly previous?: PolledRef | undefined },
): Promise<PolledRef> {
  if (files.length === 0) return (await fetchFile(url, auth, context)).polled
  const names =
    ref === undefined || ref === 'HEAD' || ref.startsWith('refs/')
      ? [ref ?? 'HEAD']
      : [`refs/heads/${ref}`, `refs/tags/${ref}`]
  const lines = await withGitServer({ url, auth, timeoutMs }, context, ({ listRefs }) =>
    listRefs(names),
  )
  const [found, other] = findRefs(lines, names)
  if (found === undefined) {
    const what = ref === undefined ? 'default branch' : `branch or tag ${JSON.stringify(ref)}`
    throw new CodedError('not-found', `the repository has no ${what}; choose one with --ref`)
  }
  if (other === undefined) return found
  // Preferring either kind would let a new branch or tag displace a protected one of the other kind.
  throw new CodedError(
    'conflict',
    `the repository has both a branch and a tag ${JSON.stringify(ref)}; remove one, or use --ref ${names.join(' or --ref ')}`,
  )
}

/** Reads the response of `ls-refs`. An annotated tag yields the commit that it points to. */
export function findRefs(lines: readonly string[], names: readonly string[]): PolledRef[] {
  const found: PolledRef[] = []
  for (const line of lines) {
    const [id = '', fullName = '', ...attributes] = line.split(' ')
    if (!names.includes(fullName)) continue
    const attribute = (key: string): string | undefined =>
      attributes.find((each) => each.startsWith(key))?.slice(key.length)
    const revision = attribute('peeled:') ?? id
    if (!/^([\da-f]{40}|[\da-f]{64})$/.test(revision)) throw damaged('a commit ID is malformed')
    const name = (attribute('symref-target:') ?? fullName).replace(/^refs\/(heads|tags)\//, '')
    found.push({ revision, name: sanitizeText(name, 200) })
  }
  return found
}

/**
 * Downloads a single Compose file. Its revision is the digest of its content, because the servers
 * behind one URL may give the same content different ETags. `bytes` is empty if the file still has
 * the ETag of `previous`.
 */
export async function fetchFile(
  text: string,
  auth: string | undefined,
  { previous, ...context }: SourceContext & { readonly previous?: PolledRef | undefined },
): Promise<{ readonly polled: PolledRef; readonly bytes: Buffer }> {
  const url = checkSourceUrl(text)
  const session = { url, authorization: authorizationOf(auth, url, 'file'), timeoutMs }
  const headers = defined({ 'If-None-Match': previous?.etag })
  const { body, etag, isNotModified } = await withSourceHttp(session, context, (send) =>
    send(url, { headers, responseBytesMax }),
  )
  if (isNotModified && previous !== undefined) return { polled: previous, bytes: body }
  const revision = Buffer.from(sha256(body)).toString('hex')
  return { polled: { revision, ...defined({ etag }) }, bytes: body }
}
