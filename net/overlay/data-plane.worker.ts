// The program of the plane's thread. It never returns to its event loop while the plane is open:
// commands are fetched when the eventfd becomes readable, reports leave as they are made.

import { parentPort, receiveMessageOnPort, workerData } from 'node:worker_threads'
import { present } from '../../core/base/assert.ts'
import { CodedError } from '../../core/base/error.ts'
import { preferThisThread } from '../linux/thread-priority.ts'
import { PacketEngine } from './packet-engine.ts'
import type { PlaneCommand, PlaneReport, WorkerSettings } from './plane-messages.ts'

const port = present(parentPort, 'the port to the main thread')
const report = (message: PlaneReport): void => port.postMessage(message)

// As the main thread is: a busy one must not hold packets up.
preferThisThread()

try {
  new PacketEngine({
    // Ours: data-plane.ts has started us.
    settings: workerData as WorkerSettings,
    receive: () => receiveMessageOnPort(port)?.message as PlaneCommand | undefined,
    report,
  }).run()
} catch (error) {
  if (!(error instanceof CodedError)) throw error
  report({ type: 'failed', code: error.code, message: error.message })
}
