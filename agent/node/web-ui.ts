// Loads the gateway to the web UI (agent/web-ui/gateway) when the first client of its domain arrives.

import { incidentMs } from '../../core/base/bugs.ts'
import { CodedError } from '../../core/base/error.ts'
import type { MuxStream } from '../../net/wire/mux-stream.ts'
import { createKeyService } from '../access/key-service.ts'
import { Feature } from '../base/feature.ts'
import type { Gateway, GatewayOptions } from '../web-ui/gateway/gateway.ts'
import type { NodeOptions } from './node-options.ts'

/** Returns the function that serves a client. It throws if this node is not an unlocked manager. */
export function createWebUi(
  { clock, bugs, log, serveScoped }: NodeOptions,
  { node, signal }: Pick<GatewayOptions, 'node' | 'signal'>,
): (stream: MuxStream) => Promise<void> {
  const feature = new Feature<Gateway>({
    subject: 'the web UI',
    clock,
    bugs,
    open: async (scope) => {
      const { Gateway } = await import('../web-ui/gateway/gateway.ts')
      const { admit } = createKeyService({ node, serveScoped, clock })
      const onBug = (error: unknown): void =>
        bugs.report('a request to the web UI', error, incidentMs)
      return new Gateway({ ...scope, node, admit, serveScoped, log, onBug })
    },
    close: (gateway) => gateway.close(),
  })
  signal.addEventListener('abort', () => void feature.close())
  return async (stream) => {
    if (node.stale().view.cluster()?.webUi === undefined)
      throw new CodedError('unavailable', 'the web UI has no address')
    await (await feature.load()).serve(stream)
  }
}
