// Finds the container that uses a volume, and runs a backup command in it. The requests go to the
// agent's own socket, which offers Docker's API on both runtimes.

import { CodedError } from '../../../core/base/error.ts'
import { type JsonRecord, list, record, text } from '../../../core/base/loose-json.ts'
import { sanitizeText } from '../../../core/base/text.ts'
import { hourMs } from '../../../core/base/time.ts'
import type { BackupOrder } from '../../../core/object/volume/storage-order.ts'
import { cleanPath } from '../../../core/object/volume/task-storage.ts'
import { noteBuffer } from '../../../net/native/gc-pressure.ts'
import { FrameDecoder } from '../../base/log-frames.ts'
import type { DockerClient } from '../../containers/docker/docker-client.ts'
import { nodeLabel } from '../../containers/labels.ts'
import type { RepositoryAccess } from '../restic/repository.ts'

/** A silent command fails after this time, because it blocks all other backups of the node. */
const silenceMsMax = hourMs
const excerptCharactersMax = 300
const exitPollMs = 100
const pipelineWarning =
  'The backup command has a pipeline, but the container has no shell with pipefail, so a failed dump can pass for a backup. Remove the pipeline; Skep compresses the output itself.'
const noPipefail = 'skep: no pipefail\n'
/**
 * Runs the pipeline in $0 so that it fails if any part fails. Debian's /bin/sh has long lacked
 * pipefail. With xpg_echo, the `echo` of bash behaves like that of such a shell.
 */
const pipelineScript = `if (set -o pipefail) 2>/dev/null; then exec /bin/sh -o pipefail -c "$0"; fi
if command -v bash >/dev/null; then exec bash -O xpg_echo -o pipefail -c "$0"; fi
printf '${noPipefail}' >&2; exec /bin/sh -c "$0"`

/** Returns the ID of a running container of the order's service that mounts the order's volume. */
export async function findContainer(
  client: DockerClient,
  { nodeId, backup }: { readonly nodeId: string; readonly backup: BackupOrder },
  signal: AbortSignal,
): Promise<string | undefined> {
  const label = [`${nodeLabel}=${nodeId}`, `com.docker.swarm.service.name=${backup.serviceName}`]
  const query = { filters: { label } }
  const rows = list(await client.call({ method: 'GET', path: '/containers/json', query }, signal))
  const found = rows
    .map(record)
    .find(({ Mounts }) => list(Mounts).some((mount) => sourceOf(record(mount)) === backup.name))
  return found && text(found['Id'])
}

/** Returns the name of the volume or the path of the directory that a mount refers to. */
export function sourceOf({ Type, Name, Source }: JsonRecord): string {
  return Type === 'bind' ? cleanPath(text(Source)) : text(Name ?? Source)
}

/** Yields the standard output of a shell command. Throws at the end if the command has failed. */
export async function* commandOutput(
  client: DockerClient,
  { containerId, command }: { readonly containerId: string; readonly command: string },
  { clock, warn }: Pick<RepositoryAccess, 'clock' | 'warn'>,
): AsyncGenerator<Uint8Array> {
  const silence = new AbortController()
  const { signal } = silence
  const expire = (): void =>
    silence.abort(new CodedError('timeout', 'the backup command printed nothing for one hour'))
  const Cmd = ['/bin/sh', '-c', ...(hasPipeline(command) ? [pipelineScript] : []), command]
  const body = { Cmd, AttachStdout: true, AttachStderr: true }
  const create = { method: 'POST', path: `/containers/${containerId}/exec`, body } as const
  const path = `/exec/${text(record(await client.call(create, signal))['Id'])}`
  const output = await client.stream({ method: 'POST', path: `${path}/start`, body: {} }, signal)
  const decoder = new FrameDecoder()
  let [errors, sizeBytes, cancel] = ['', 0, clock.after(silenceMsMax, expire)]
  for await (const chunk of output.body) {
    noteBuffer(2 * chunk.length)
    for (const { stream, bytes } of decoder.push(chunk)) {
      if (stream === 'stdout') {
        sizeBytes += bytes.length
        yield bytes
        continue
      }
      errors += Buffer.from(bytes).toString()
      if (errors.startsWith(noPipefail)) warn?.(pipelineWarning)
      errors = errors.replace(noPipefail, '').slice(-excerptCharactersMax)
    }
    cancel()
    cancel = clock.after(silenceMsMax, expire)
  }
  let state: JsonRecord
  do {
    await clock.sleep(exitPollMs, signal)
    state = record(await client.call({ method: 'GET', path: `${path}/json` }, signal))
  } while (state['Running'] === true)
  cancel()
  const fail = (problem: string): never => {
    throw new CodedError('engine', `the backup command ${problem}${excerptOf(errors)}`)
  }
  if (state['ExitCode'] !== 0) fail(`exited with code ${state['ExitCode']}`)
  if (decoder.pendingBytes > 0) fail('was interrupted')
  if (sizeBytes === 0) fail('printed nothing to its standard output')
}

/** Ignores "||" and quoted text, unless that text substitutes a command. */
function hasPipeline(command: string): boolean {
  const ignored = /\\.|'[^']*'|"(?:\\.|[^"\\])*"|\|\|/gs
  return command.replace(ignored, (text) => (/^".*(\$\(|`)/s.test(text) ? text : '')).includes('|')
}

/** Formats the end of a program's output as the last part of an error message. */
export function excerptOf(output: string): string {
  const line = output.replace(/\s+/g, ' ').trim().slice(-excerptCharactersMax)
  return line === '' ? '' : `: ${sanitizeText(line, excerptCharactersMax)}`
}
