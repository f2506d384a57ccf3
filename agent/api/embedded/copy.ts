// Implements `docker cp` and `docker export`, which transfer a container's files as tar archives.

import { CodedError } from '../../../core/base/error.ts'
import { codeOf } from '../../../core/base/system-faults.ts'
import { mountPoints } from '../../../net/linux/mount-points.ts'
import { drained } from '../../base/drained.ts'
import { tarEnd } from '../../containers/images/tar/tar-writer.ts'
import {
  type FileJob,
  type FileJobOptions,
  runFileJob,
} from '../../containers/runtime/file-jobs.ts'
import { isOn, param, sendNothing } from '../http/request-context.ts'
import { requireContainer } from './container-find.ts'
import type { EngineRequestContext } from './request-context.ts'

const statHeader = 'X-Docker-Container-Path-Stat'
/** The event that each kind of job causes. */
const actions = { pack: 'archive-path', extract: 'extract-to-dir', export: 'export' } as const

/** HEAD /containers/{id}/archive */
export async function statPath(call: EngineRequestContext): Promise<void> {
  const onFound = async (stat: string): Promise<void> =>
    void call.response.setHeader(statHeader, stat)
  await run(call, { type: 'stat', ...targetOf(call) }, { onFound })
  sendNothing(call)
}

/** GET /containers/{id}/archive */
export async function copyOut(call: EngineRequestContext): Promise<void> {
  await sendTree(call, { type: 'pack', ...targetOf(call) })
}

/** GET /containers/{id}/export returns all of the container's files, excluding mounts. */
export async function exportFiles(call: EngineRequestContext): Promise<void> {
  await sendTree(call, { type: 'export' })
}

async function sendTree(call: EngineRequestContext, job: FileJob): Promise<void> {
  const { response } = call
  await run(call, job, {
    onFound: async (stat, output) => {
      if (job.type === 'pack') response.setHeader(statHeader, stat)
      response.writeHead(200, { 'Content-Type': 'application/x-tar' })
      for await (const bytes of output) if (!response.write(bytes)) await drained(response)
    },
  })
  response.end(tarEnd)
}

/** PUT /containers/{id}/archive extracts the request body into a directory of the container. */
export async function copyIn(call: EngineRequestContext): Promise<void> {
  const { state } = requireContainer(call, param(call))
  const mounts = state.status === 'running' ? mountPoints(state.pid, 'latin1') : []
  const mayChangeType = !isOn(call, 'noOverwriteDirNonDir')
  // Keep the connection open if extraction fails midway, so that the client receives the error.
  const input = call.request.iterator({ destroyOnReturn: false })
  try {
    await run(call, { type: 'extract', ...targetOf(call), mounts, mayChangeType }, { input })
  } catch (error) {
    if (codeOf(error) !== 'EROFS') throw error
    throw new CodedError('conflict', `${call.query.get('path')} is read-only in the container`)
  }
  sendNothing(call)
}

function targetOf(call: EngineRequestContext): {
  readonly container: string
  readonly path: string
} {
  return { container: param(call), path: call.query.get('path') ?? '' }
}

async function run(
  call: EngineRequestContext,
  job: FileJob,
  streams: Pick<FileJobOptions, 'input' | 'onFound'>,
): Promise<void> {
  const { config } = requireContainer(call, param(call))
  const hasMounts = job.type !== 'export'
  const view = await call.parts.runtime.containers.files(config.id, { hasMounts })
  await runFileJob(job, { ...streams, rootFd: view.fd, signal: call.signal }).finally(view.close)
  if (job.type !== 'stat' && job.type !== 'fill')
    call.parts.events.addContainer(actions[job.type], config)
}
