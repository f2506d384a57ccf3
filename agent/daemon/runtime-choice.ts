// Which runtime this node has: Docker where its socket answers, else the agent's own. A flag decides
// by hand. A member of a cluster stays with what it has, for its containers are there: an engine that
// starts later than the agent must not find its node gone over to another runtime.

import { join } from 'node:path'
import type { Log } from '../../core/base/log-record.ts'
import type { DaemonConfig } from '../base/config.ts'
import { isListening } from '../base/sockets.ts'
import type { DurableFiles } from '../storage/durable-files.ts'

export type RuntimeKind = 'docker' | 'embedded'

const fileName = 'runtime-kind'

export interface ChoiceOptions {
  /** The state folder holds a node of a cluster. */
  readonly isMember: boolean
  readonly files: DurableFiles
  readonly log: Log
}

export async function chooseRuntime(
  config: Pick<DaemonConfig, 'runtime' | 'stateDirectory' | 'engineSocket'>,
  { isMember, files, log }: ChoiceOptions,
): Promise<RuntimeKind> {
  const path = join(config.stateDirectory, fileName)
  const known = files.read(path, {
    parse: parseKind,
    remedy: 'what the state folder has says which runtime it was; --runtime decides otherwise',
  })
  const before = known.type === 'value' ? known.value : guess(config.stateDirectory, files)
  const kind = config.runtime ?? (isMember ? before : await found(config.engineSocket))
  const isByMemory = config.runtime === undefined && isMember
  if (isByMemory && kind === 'embedded' && (await found(config.engineSocket)) === 'docker') {
    const remedy = 'to use Docker from now on, drain this node and start with --runtime docker'
    log('warn', 'runtime.docker-unused', { engine: config.engineSocket, remedy })
  }
  if (known.type !== 'value' || known.value !== kind) await files.write(path, `${kind}\n`)
  return kind
}

function parseKind(text: string): RuntimeKind {
  const kind = text.trim()
  if (kind === 'docker' || kind === 'embedded') return kind
  throw new Error(`it reads ${JSON.stringify(kind)}`)
}

/** Containers and images are here only without Docker; nodes that are older than this choice have it. */
function guess(stateDirectory: string, files: DurableFiles): RuntimeKind {
  return files.list(join(stateDirectory, 'runtime'))?.length === 0 ? 'docker' : 'embedded'
}

/** An engine that systemd starts at the first connection counts as one that is there. */
async function found(socketPath: string): Promise<RuntimeKind> {
  return (await isListening(socketPath)) ? 'docker' : 'embedded'
}
