// Sends a backup request from a manager to another node, and serves it there.
// messages.ts describes the messages.

import { defined } from '../../../core/base/defined.ts'
import { CodedError } from '../../../core/base/error.ts'
import type { NodeId } from '../../../core/base/id.ts'
import { parseJson } from '../../../core/base/loose-json.ts'
import { orderSentTo } from '../../../core/dispatch/redact-storage.ts'
import type { BackupOrder } from '../../../core/object/volume/storage-order.ts'
import { untilAborted } from '../../../net/base/abort.ts'
import { readBytes, readLines, type SizeLimit } from '../../../net/base/streams.ts'
import { noteFileChunk } from '../../../net/native/gc-pressure.ts'
import { decode, encode } from '../../../net/wire/codec.ts'
import type { MuxStream } from '../../../net/wire/mux-stream.ts'
import type { NodeStreams } from '../../peers/node-streams.ts'
import type { BackupDirectories } from '../stores/directory-streams.ts'
import {
  type BackupClient,
  type BackupRequest,
  messageCharactersMax,
  readBackupMessage,
  readBackupRequest,
  repositoryOrders,
  type SendMessage,
} from './messages.ts'
import type { NodeBackups } from './node-backups.ts'
import { targetOf } from './operations.ts'
import { backupKind } from './stream-kinds.ts'

const requestBytesMax = 16 * 1024 * 1024

/** Lets the node use the request's repositories during `work`. */
export async function withRepositories(
  { directories, userId }: { readonly directories: BackupDirectories; readonly userId: NodeId },
  request: BackupRequest,
  work: () => Promise<void>,
  signal: AbortSignal,
): Promise<void> {
  const orders = repositoryOrders(request)
  const [first] = orders
  if (first === undefined) return await work()
  const access = {
    target: targetOf(first),
    nodeId: first.targetNodeId,
    userId,
    repositories: orders.map(({ repository }) => repository),
    forgottenId: request.type === 'forget' ? request.backupId : undefined,
    isOfLostNode: request.isOfLostNode,
  }
  await directories.withAccess(access, work, signal)
}

/** Resolves when the node has carried out the request, and rejects with the node's error. */
export async function askNode(
  node: { readonly id: NodeId; readonly isManager: boolean; readonly streams: NodeStreams },
  { source, ...request }: BackupRequest,
  { send, signal }: BackupClient,
): Promise<void> {
  const sent = (order: BackupOrder): BackupOrder => orderSentTo(order, node.id, node.isManager)
  const visible = {
    ...request,
    backups: request.backups.map(sent),
    ...defined({
      source: source?.type === 'backups' ? { ...source, order: sent(source.order) } : source,
    }),
  }
  const stream = await node.streams.open(node.id, { kind: backupKind, header: {}, signal })
  await untilAborted(exchange(stream, visible, send), signal).finally(() => stream.reset())
}

async function exchange(
  stream: MuxStream,
  request: BackupRequest,
  send: SendMessage,
): Promise<void> {
  await stream.write(encode(request))
  stream.end()
  for await (const line of readLines(stream, limitOf(messageCharactersMax))) {
    noteFileChunk(line.length)
    await send(readBackupMessage(parseJson(line)))
  }
}

export async function serveManager(
  stream: MuxStream,
  backups: Pick<NodeBackups, 'serve'>,
): Promise<void> {
  const request = readBackupRequest(decode(await readBytes(stream, limitOf(requestBytesMax))))
  const send: SendMessage = (message) => stream.write(Buffer.from(`${JSON.stringify(message)}\n`))
  await backups.serve(request, { send, signal: stream.signal })
  stream.end()
}

function limitOf(sizeMax: number): SizeLimit {
  const text = `a message of a backup job exceeds the limit of ${sizeMax} bytes`
  return { sizeMax, error: () => new CodedError('too-large', text) }
}
