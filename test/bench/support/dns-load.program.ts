// A closed-loop DNS client over UDP. It keeps WINDOW queries in flight for MS milliseconds, and
// prints the responses per second as a line of JSON.
//
//   node dns-load.program.ts ADDRESS NAME WINDOW MS

import { createSocket } from 'node:dgram'
import { buildMessage, classInternet, recordTypes } from '../../../net/dns/message.ts'

const [host = '', name = '', window = '1', ms = '1000'] = process.argv.slice(2)
/**
 * After this time without a response, the queries are sent again, so that lost packets do not stall
 * the loop.
 */
const lostMs = 200

const socket = createSocket('udp4')
let [answered, failed, heardMs] = [0, 0, 0]

function question(id: number): Buffer {
  return buildMessage(
    {
      id,
      isResponse: false,
      opcode: 0,
      isAuthoritative: false,
      isTruncated: false,
      isRecursionDesired: true,
      isRecursionAvailable: false,
      rcode: 0,
      questions: [{ name, type: recordTypes.a, class: classInternet }],
      answers: [],
      authorities: [],
      additionals: [],
    },
    512,
  )
}

const questions = Array.from({ length: Number(window) }, (_, id) => question(id))

function askAll(): void {
  for (const each of questions) socket.send(each)
}

socket.on('message', (answer) => {
  heardMs = performance.now()
  answered += 1
  // A good response has no error code and at least one answer record.
  if ((answer.readUInt16BE(2) & 0xf) !== 0 || answer.readUInt16BE(6) === 0) failed += 1
  const next = questions[answer.readUInt16BE(0)]
  if (next !== undefined) socket.send(next)
})
socket.connect(53, host, () => {
  const startedMs = performance.now()
  heardMs = startedMs
  askAll()
  const ticker = setInterval(() => {
    if (performance.now() - heardMs > lostMs) askAll()
  }, lostMs)
  setTimeout(() => {
    clearInterval(ticker)
    socket.close()
    const perSecond = (1000 * answered) / (performance.now() - startedMs)
    console.log(JSON.stringify({ perSecond, answered, failed }))
  }, Number(ms))
})
