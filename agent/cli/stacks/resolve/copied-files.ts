// Copies a project's writable files to the node that lacks them, and compares them with the node's
// files in later deployments. core/compose/service/bind-home.ts decides which paths are copied.

import { CodedError } from '../../../../core/base/error.ts'
import { codeOf, describeErrorCode } from '../../../../core/base/system-faults.ts'
import type { Finding } from '../../../../core/compose/place.ts'
import type { NodeCopy } from '../../../../core/compose/service/bind-home.ts'
import {
  differenceWarning,
  uncopyableProblem,
} from '../../../../core/compose/service/bind-texts.ts'
import { sha256Hex } from '../../../base/sha256.ts'
import type { CliIo } from '../../cli-io.ts'
import { attempt, type CommandContext, unlessFailing } from '../../command.ts'
import { writeLine, writeWarning } from '../../messages.ts'
import { readSmallFile } from '../../small-file.ts'
import { stackPath } from '../stack-list.ts'
import type { LoadedFiles } from './compose-files.ts'

/** A larger directory, such as a media library, should not reach a node's system disk unasked. */
const copyBytesMax = 256 * 2 ** 20

async function archiveOf(io: CliIo, { use }: NodeCopy): Promise<AsyncIterable<Uint8Array>> {
  return (await io.localFiles()).pack(use.path, { name: 'copy', isFollowed: true, isOwned: true })
}

/** Reads the files that a deployment would copy, and returns the mounts that cannot be copied. */
export async function findCopyProblems(
  io: CliIo,
  stack: string,
  copies: readonly NodeCopy[],
): Promise<readonly Finding[]> {
  const problems: Finding[] = []
  for (const copy of copies) {
    const reason = await obstacleOf(await archiveOf(io, copy))
    if (reason !== undefined) problems.push(uncopyableProblem(copy, { stack, reason }))
  }
  return problems
}

async function obstacleOf(archive: AsyncIterable<Uint8Array>): Promise<string | undefined> {
  let sizeBytes = 0
  try {
    for await (const { length } of archive) {
      sizeBytes += length
      if (sizeBytes > copyBytesMax) return `it is larger than ${copyBytesMax / 2 ** 20} MiB`
    }
    return undefined
  } catch (error) {
    if (error instanceof CodedError) return `it cannot be read (${error.message})`
    if (codeOf(error) === '') throw error
    return `it cannot be read (${describeErrorCode(codeOf(error))})`
  }
}

/** Makes the planned copies. A node never replaces a path that it already has. */
export async function copyToNodes(
  { api, io }: CommandContext,
  { stack, copies = [] }: Pick<LoadedFiles, 'stack' | 'copies'>,
): Promise<void> {
  for (const copy of copies) {
    const { use, source, home } = copy
    writeLine(io.stdout, `Copying ${use.name} to ${home.name}`)
    const request = { query: { node: home.id, path: source }, stream: await archiveOf(io, copy) }
    const { Copied } = await attempt(`failed to copy ${use.name} to ${home.name}`, () =>
      api.post<{ readonly Copied: boolean }>(filesPath(stack), request),
    )
    if (!Copied) writeWarning(io, differenceWarning(copy, undefined).message)
  }
}

/** Returns a warning for each mount whose files on the node differ from those of this machine. */
export async function findDifferences(
  context: CommandContext,
  stack: string,
  copies: readonly NodeCopy[],
): Promise<readonly Finding[]> {
  const warnings: Finding[] = []
  for (const copy of copies) {
    const differing = await unlessFailing(compare(context, stack, copy))
    if (differing?.length !== 0) warnings.push(differenceWarning(copy, differing))
  }
  return warnings
}

/** Returns the local files that the node lacks or has changed, or undefined if there are too many. */
async function compare(
  { api, io }: CommandContext,
  stack: string,
  { use, source, home }: NodeCopy,
): Promise<readonly string[] | undefined> {
  const tree = await (await io.localFiles()).readTree(use.path)
  if (typeof tree === 'string') return undefined
  const paths = tree.files.map(({ path }) => path)
  const { Digests } = await api.post<{ readonly Digests: readonly string[] }>(
    `${filesPath(stack)}/digests`,
    { query: { node: home.id }, body: { Path: source, Files: paths } },
  )
  const differing: string[] = []
  for (const [at, path] of paths.entries()) {
    const bytes = await readSmallFile(io, `${use.path}${path}`)
    if (sha256Hex(bytes) !== Digests[at]) differing.push(path)
  }
  return differing
}

function filesPath(stack: string): string {
  return stackPath(stack, 'files')
}
