// Implements the server for --metrics-addr, which serves only GET /metrics and requires no
// authentication. The metrics are computed at most once per second, regardless of the number of
// requests.

import type { IncomingMessage, ServerResponse } from 'node:http'
import { dirname } from 'node:path'
import { promisify } from 'node:util'
import { gzip } from 'node:zlib'
import { acceptsGzip } from '../../../core/base/accept-encoding.ts'
import { isBug } from '../../../core/base/bugs.ts'
import { CodedError, reasonOf } from '../../../core/base/error.ts'
import { limits } from '../../../core/base/limits.ts'
import type { Log } from '../../../core/base/log-record.ts'
import type { MetricsAddress } from '../../base/config.ts'
import { makeDirectory } from '../../base/directories.ts'
import { metricsContentType } from '../../base/metrics.ts'
import { chmodSync } from '../../base/startup-files.ts'
import { createHttpListener } from '../http/http-listener.ts'
import { removeStale } from '../http/socket-file.ts'
import { pathOf } from '../http/version.ts'

export interface MetricsServer {
  /** Starts serving metrics. Until this is called, the server responds with 503. */
  readonly serve: (scrape: () => Promise<string>) => void
  readonly close: () => Promise<void>
}

/**
 * The timeout for receiving a request. It also applies to idle or stalled clients. Prometheus
 * reconnects automatically.
 */
const idleTimeoutMs = 10_000
const keptMs = 1_000

/**
 * Resolves when the server is listening. If it cannot listen, the error names the flag and the
 * cause.
 */
export async function openMetricsServer(address: MetricsAddress, log: Log): Promise<MetricsServer> {
  let scrape: (() => Promise<Scraped>) | undefined
  const listener = createHttpListener({
    settings: {
      headersTimeout: idleTimeoutMs,
      requestTimeout: idleTimeoutMs,
      keepAliveTimeout: idleTimeoutMs,
      connectionsCheckingInterval: idleTimeoutMs,
      shouldUpgradeCallback: () => false,
    },
    connectionsMax: limits.scrapersMax,
    answer: (request, response) => answer({ request, response }, { scrape, log }),
    upgrade: async (_, { socket }) => void socket.destroy(),
    log,
  })
  if (typeof address === 'string') {
    makeDirectory({ path: dirname(address), flag: 'metrics-addr', mode: 0o755 })
    await removeStale(address, 'metrics-addr')
  }
  try {
    await listener.listen(address)
  } catch (cause) {
    const message = `${reasonOf(cause)}; choose another --metrics-addr`
    throw new CodedError('unavailable', message, { cause })
  }
  // Like a TCP port, the unix socket allows every user to connect. To restrict access, set the
  // permissions of the directory that contains the socket.
  if (typeof address === 'string') chmodSync(address, 0o666)
  return {
    serve: (make) => {
      scrape = shared(make)
    },
    close: () => listener.close(0),
  }
}

interface Scraped {
  readonly plain: Buffer
  readonly gzipped: () => Promise<Buffer>
}

/**
 * Wraps `make`, which computes the metrics, in a short-lived cache. Callers that arrive during a
 * computation or shortly after it receive the same result.
 */
function shared(make: () => Promise<string>): () => Promise<Scraped> {
  let kept: Promise<Scraped> | undefined
  const scrape = async (): Promise<Scraped> => {
    const plain = Buffer.from(await make())
    let packed: Promise<Buffer> | undefined
    return { plain, gzipped: () => (packed ??= promisify(gzip)(plain, { level: 1 })) }
  }
  const forget = (): void => {
    kept = undefined
  }
  return () => (kept ??= scrape().finally(() => setTimeout(forget, keptMs).unref()))
}

async function answer(
  { request, response }: { readonly request: IncomingMessage; readonly response: ServerResponse },
  { scrape, log }: { readonly scrape: (() => Promise<Scraped>) | undefined; readonly log: Log },
): Promise<void> {
  const refuse = (status: number, text: string): void => {
    const headers = { 'Content-Type': 'text/plain; charset=utf-8', Connection: 'close' }
    response.writeHead(status, { ...headers, Allow: 'GET, HEAD' }).end(`${text}\n`)
  }
  if (pathOf(request.url ?? '') !== '/metrics') return refuse(404, 'only /metrics is served here')
  if (request.method !== 'GET' && request.method !== 'HEAD') return refuse(405, 'use GET')
  if (scrape === undefined) return refuse(503, 'the agent is starting')
  try {
    const { plain, gzipped } = await scrape()
    const isPacked = acceptsGzip(request.headers['accept-encoding'])
    const body = isPacked ? await gzipped() : plain
    response.setTimeout(idleTimeoutMs).writeHead(200, {
      'Content-Type': metricsContentType,
      'Content-Length': body.length,
      ...(isPacked ? { 'Content-Encoding': 'gzip' } : {}),
    })
    response.end(body)
  } catch (error) {
    if (isBug(error)) log('error', 'http.failed', { path: '/metrics', message: reasonOf(error) })
    else log('warn', 'metrics.failed', { reason: reasonOf(error) })
    refuse(500, "cannot collect the metrics: see the agent's log")
  }
}
