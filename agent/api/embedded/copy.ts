// Implements `docker cp` and `docker export`, which transfer a container's files as tar archives.

import { CodedError } from '../../../core/base/error.ts'
import { codeOf } from '../../../core/base/system-faults.ts'
import { drained } from '../../base/drained.ts'
import { tarEnd } from '../../containers/images/tar/tar-writer.ts'
import {
  type ContainerPath,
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
  await run(call, (target) => ({ type: 'stat', ...target }), { onFound })
  sendNothing(call)
}

/** GET /containers/{id}/archive */
export async function copyOut(call: EngineRequestContext): Promise<void> {
  await sendTree(call, 'pack')
}

/** GET /containers/{id}/export returns all of the container's files, excluding mounts. */
export async function exportFiles(call: EngineRequestContext): Promise<void> {
  await sendTree(call, 'export')
}

async function sendTree(call: EngineRequestContext, type: 'pack' | 'export'): Promise<void> {
  const { response } = call
  await run(call, (target) => ({ type, ...target }), {
    hasMounts: type === 'pack',
    onFound: async (stat, output) => {
      if (type === 'pack') response.setHeader(statHeader, stat)
      response.writeHead(200, { 'Content-Type': 'application/x-tar' })
      for await (const bytes of output) if (!response.write(bytes)) await drained(response)
    },
  })
  response.end(tarEnd)
}

/** PUT /containers/{id}/archive extracts the request body into a directory of the container. */
export async function copyIn(call: EngineRequestContext): Promise<void> {
  const mayChangeType = !isOn(call, 'noOverwriteDirNonDir')
  const mayCreateDevices = call.parts.runtime.cgroups.canFilterDevices
  // Keep the connection open if extraction fails midway, so that the client receives the error.
  const input = call.request.iterator({ destroyOnReturn: false })
  try {
    await run(call, (target) => ({ type: 'extract', ...target, mayChangeType, mayCreateDevices }), {
      input,
    })
  } catch (error) {
    if (codeOf(error) !== 'EROFS') throw error
    throw new CodedError(
      'conflict',
      `${call.query.get('path')} is read-only in the container, or has a read-only mount that the copy would change`,
    )
  }
  sendNothing(call)
}

async function run(
  call: EngineRequestContext,
  jobAt: (target: ContainerPath) => FileJob,
  {
    hasMounts = true,
    ...streams
  }: Pick<FileJobOptions, 'input' | 'onFound'> & { readonly hasMounts?: boolean },
): Promise<void> {
  const { parts, query, signal } = call
  const container = param(call)
  const { config } = requireContainer(call, container)
  const path = query.get('path') ?? ''
  if (path.includes('\0'))
    throw new CodedError(
      'bad-request',
      `the path ${JSON.stringify(path)} contains a NUL character, which no file name can have`,
    )
  const view = await parts.runtime.containers.files(config.id, { hasMounts, signal })
  const { mountPoints, absentMounts } = view
  const job = jobAt({ container, path, mountPoints, absentMounts })
  await runFileJob(job, { ...streams, rootFd: view.fd, signal }).finally(view.close)
  if (job.type !== 'stat' && job.type !== 'fill')
    parts.events.addContainer(actions[job.type], config)
}
