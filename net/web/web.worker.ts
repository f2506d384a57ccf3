// The program of the web thread. Commands are fetched when the eventfd becomes readable.

import { parentPort, receiveMessageOnPort, workerData } from 'node:worker_threads'
import { present } from '../../core/base/assert.ts'
import type { WebCommand, WebSettings } from '../balance/web/web-messages.ts'
import { deferThisThread } from '../linux/thread-priority.ts'
import { WebServer } from './web-server.ts'

const port = present(parentPort, 'the port to the main thread')

// A flood of handshakes must make neither heartbeats late nor containers slow.
deferThisThread()

new WebServer({
  // Ours: net/balance/web/web-thread.ts has started us.
  settings: workerData as WebSettings,
  receive: () => receiveMessageOnPort(port)?.message as WebCommand | undefined,
  post: (reports) => port.postMessage(reports),
}).run()
