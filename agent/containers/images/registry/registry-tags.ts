// Reads the tag list of a repository page by page (OCI Distribution, "Listing Tags").

import { CodedError, hasCode } from '../../../../core/base/error.ts'
import { list, parseJson, record, text } from '../../../../core/base/loose-json.ts'
import type { RegistryRequests } from './registry-requests.ts'
import { nameOf, type Repository, readAll } from './registry-responses.ts'
import type { Access } from './registry-tokens.ts'

export interface TagQuery extends Access {
  /** Selects the tags to keep, because a repository can have hundreds of thousands. */
  readonly isWanted: (tag: string) => boolean
}

const pageSize = 1000
const wantedTagsMax = 20_000
/** Some registries send only 50 tags on a page, whatever the client asks for. */
const pagesMax = 5000
/** Other registries send the whole list as one page. */
const pageBytesMax = 16 * 1024 * 1024

/** Asks the registry before its mirrors, because a mirror may list only the tags that it has cached. */
export async function listTags(
  requests: RegistryRequests,
  from: Repository,
  query: TagQuery,
): Promise<readonly string[]> {
  try {
    return await readPages(requests, from, { ...query, isDirect: true })
  } catch (error) {
    query.signal.throwIfAborted()
    const isFinal = hasCode(error, 'unauthenticated', 'too-large')
    if (isFinal || requests.mirrors.of(from).length === 0) throw error
    return await readPages(requests, from, { ...query, isDirect: false })
  }
}

async function readPages(
  requests: RegistryRequests,
  from: Repository,
  { isWanted, ...request }: TagQuery & { readonly isDirect: boolean },
): Promise<readonly string[]> {
  const wanted = new Set<string>()
  let search = `?n=${pageSize}`
  let hasLinks = false
  for (let page = 0; page < pagesMax; page++) {
    const { answer, url } = await requests.get(from, `tags/list${search}`, request)
    const json = record(parseJson((await readAll(answer, url.host, pageBytesMax)).toString('utf8')))
    if (!('tags' in json)) {
      throw new CodedError('damaged-data', `${url.host} sent an invalid list of tags`)
    }
    const tags = list(json['tags']).map(text)
    for (const tag of tags) if (isWanted(tag)) wanted.add(tag)
    if (wanted.size > wantedTagsMax) break
    const link = /<([^<>]*)>\s*;\s*rel="?next/.exec(String(answer.headers['link']))?.[1]
    // The link is optional after a full page, but a registry that sends links omits only the last.
    if (link === undefined && (hasLinks || tags.length !== pageSize)) return [...wanted]
    hasLinks = link !== undefined
    // Only the link's query is used, so that the credentials cannot be sent to another place.
    const rest = `?n=${pageSize}&last=${tags.at(-1)}`
    const next = URL.parse(link ?? rest, url)?.search ?? ''
    if (next === search && hasLinks) break
    // A registry without paging has sent its whole list again.
    if (next === search) return [...wanted]
    search = next
  }
  const reason = `the tag list of ${nameOf(from)} exceeds the limit of ${wantedTagsMax} matching tags or ${pagesMax} pages; follow a single tag instead of a pattern`
  throw new CodedError('too-large', reason)
}
