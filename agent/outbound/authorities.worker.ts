// The worker thread that reads this machine's trusted CA certificates, so that a few hundred files
// do not block the main thread.

import { getCACertificates } from 'node:tls'
import { parentPort } from 'node:worker_threads'
import { present } from '../../core/base/assert.ts'

// Duplicates are removed because each certificate costs time on every use. The system directory
// lists most of them twice, and Node has its own copies.
const all = new Set([...getCACertificates('default'), ...getCACertificates('system')])
present(parentPort, 'the port to the main thread').postMessage([...all])
