// Implements `docker logs`.

import { defined } from '../../../core/base/defined.ts'
import { CodedError } from '../../../core/base/error.ts'
import { record, text } from '../../../core/base/loose-json.ts'
import { encodeFrame } from '../../base/log-frames.ts'
import { loadCreateRequest } from '../../containers/runtime/create-request.ts'
import { isOn, param, readTime } from '../http/request-context.ts'
import { requireContainer } from './container-find.ts'
import { hijack } from './raw-stream.ts'
import type { EngineRequestContext } from './request-context.ts'

/** GET /containers/{id}/logs */
export async function containerLogs(call: EngineRequestContext): Promise<void> {
  const { config } = requireContainer(call, param(call))
  const [stdout, stderr] = [isOn(call, 'stdout'), isOn(call, 'stderr')]
  if (!stdout && !stderr) {
    throw new CodedError('bad-request', 'Bad parameters: you must choose at least one stream')
  }
  const log = record(record(loadCreateRequest(call.parts, config.id)['HostConfig'])['LogConfig'])
  if (text(log['Type']) === 'none') {
    throw new CodedError('not-supported', 'configured logging driver does not support reading')
  }
  // Clients send the time 0 to set no limit.
  const [sinceMs, untilMs] = ['since', 'until'].map((name) => readTime(call, name) || undefined)
  const tail = Number(call.query.get('tail') ?? Number.NaN)
  const hasTimes = isOn(call, 'timestamps')
  const stream = hijack(call, { isFramed: !config.isTty })
  const entries = call.parts.runtime.containers.logs(
    config.id,
    {
      stdout,
      stderr,
      follow: isOn(call, 'follow'),
      ...defined({ sinceMs, untilMs }),
      ...(Number.isInteger(tail) && tail >= 0 ? { tail } : {}),
    },
    stream.signal,
  )
  for await (const { stream: of, time, data } of entries) {
    const line = hasTimes ? Buffer.concat([Buffer.from(`${time} `), data]) : data
    await stream.write(config.isTty ? line : encodeFrame(of, line))
  }
  stream.end()
}
