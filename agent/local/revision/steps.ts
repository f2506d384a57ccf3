// Previews or deploys a stack from the files of a revision, with the code of `stack diff` and
// `stack deploy`.

import type { Duplex } from 'node:stream'
import { equal } from '../../../core/base/equal.ts'
import { hasCode } from '../../../core/base/error.ts'
import { sanitizeLines } from '../../../core/base/text.ts'
import { formatGrants, missingGrants } from '../../../core/command/access/grants.ts'
import { defaultFiles } from '../../../core/object/stack-source.ts'
import { redactWarning } from '../../../core/spec/released-warnings.ts'
import { ApiClient, type ApiRequest, daemonPrefix } from '../../cli/api.ts'
import type { HttpResponse } from '../../cli/client/unix-http.ts'
import { type CommandContext, messageOf } from '../../cli/command.ts'
import { sourceHost } from '../../cli/daemon-host.ts'
import { flagValues } from '../../cli/flags/flags.ts'
import { stackCommands } from '../../cli/stacks/stack-commands.ts'
import { submitStack } from '../../cli/stacks/stack-deploy.ts'
import { diffStack } from '../../cli/stacks/stack-diff.ts'
import type { RevisionJob, RevisionResult } from '../../stack-source/git/contracts.ts'
import { type Entry, singleFileName } from '../../stack-source/git/fetch-commit.ts'
import { checkRevision } from './revision-check.ts'
import { revisionIo } from './revision-io.ts'

const outputCharactersMax = 100_000
const reasonCharactersMax = 1000

export async function runStep(
  job: RevisionJob,
  root: Entry,
  open: () => Promise<Duplex>,
): Promise<RevisionResult> {
  const { stack, source, step } = job
  // The manager is asked which nodes have this path, so the path is inside the stack's own directory.
  const directory = `/var/lib/skep-projects/${stack}/repository`
  const shown = (text: string): string =>
    sanitizeLines(
      text
        .replace(
          `neither ${directory} nor a parent directory contains one`,
          "the repository's root has none",
        )
        .replaceAll(`${directory}/`, '')
        .replaceAll(daemonPrefix, ''),
    )
  let output = ''
  const io = revisionIo({ root, directory }, source.env, (text) => {
    if (output.length <= outputCharactersMax) output += Buffer.from(text).toString()
  })
  const api = new WatchedClient(sourceHost, { type: 'stream', open })
  const context = { io, api, path: 'agent stack deploy', args: [stack], flags: flagsOf(job) }
  try {
    const needs = await checkRevision(context)
    if (step.type === 'preview') {
      output = ''
      await diffStack(context)
      const grants = missingGrants(needs, [])
      // `stack follow` has no flag --rules.
      const diff = shown(cut(output, outputCharactersMax)).replace(/ Use --rules .*/, '')
      return { type: 'previewed', diff, grants }
    }
    const missing = missingGrants(needs, step.grants)
    if (missing.length > 0) {
      const reason = `it needs ${cut(formatGrants(missing), 500)}, which stack ${stack} may not use`
      return { type: 'refused', reason, missingGrants: missing }
    }
    await submitStack(context)
    return { type: 'deployed' }
  } catch (error) {
    const reason = cut(
      redactWarning(shown(messageOf(error))).replace(/\s*\n\s*/g, '; '),
      reasonCharactersMax,
    )
    if (api.hasFailed) return { type: 'interrupted', reason }
    return { type: 'refused', reason, missingGrants: [] }
  }
}

function flagsOf({ source: { files } }: RevisionJob): CommandContext['flags'] {
  // The flag's value is a comma-separated list, and "-" would mean standard input.
  const paths = (files.length === 0 ? [singleFileName] : files).map(
    (path) => `"${path.replace(/^-$/, './-').replaceAll('"', '""')}"`,
  )
  const named = equal(files, [defaultFiles]) ? {} : { 'compose-file': paths }
  // A commit must not pick up a tag that has moved, unless it changes that image line.
  const given = { ...named, prune: ['true'], 'resolve-image': ['changed'] }
  return flagValues(
    stackCommands.find(({ name }) => name === 'deploy')?.flags ?? [],
    new Map(Object.entries(given)),
  )
}

function cut(text: string, charactersMax: number): string {
  return text.length > charactersMax ? `${text.slice(0, charactersMax - 3)}...` : text
}

/** Remembers the failures that are not the revision's fault. The commands keep only their texts. */
class WatchedClient extends ApiClient {
  /** The commands may report an outage only after later requests have succeeded. */
  #hadOutage = false
  /** Other errors, such as a version conflict, matter only if the command has not continued. */
  #hasLatestFailed = false

  get hasFailed(): boolean {
    return this.#hadOutage || this.#hasLatestFailed
  }

  override async stream(method: string, path: string, request?: ApiRequest): Promise<HttpResponse> {
    this.#hasLatestFailed = false
    try {
      return await super.stream(method, path, request)
    } catch (error) {
      const isAttemptOver = hasCode(error, 'bad-request') && error.detail['status'] === 401
      // A deployment continues without a digest if an image cannot be looked up.
      this.#hadOutage ||= hasCode(error, 'unavailable') && !path.startsWith('/distribution/')
      this.#hasLatestFailed = isAttemptOver || hasCode(error, 'internal')
      throw error
    }
  }
}
