// Tests the normalization of transcripts, including the roughly one in fifty short IDs that contain
// only letters.

import t from 'tap'
import { differences, normalise, readTranscript, writeTranscript } from './transcript.ts'

const cases = [
  {
    name: 'an ID at the start of a row is replaced',
    given: '1jwhlz2x3rb1   web-fe.1   n1\n',
    want: '<id>   web-fe.1   n1\n',
  },
  {
    name: 'an ID that contains only letters is replaced',
    given: 'uomeugweegeo   web-fe.2\n',
    want: '<id>   web-fe.2\n',
  },
  { name: 'an ID on a line of its own is replaced', given: 'uomeugweegeo\n', want: '<id>\n' },
  {
    name: 'the ID of the local node is replaced',
    given: 'uomeugweegeo *   n1\n',
    want: '<id> *   n1\n',
  },
  {
    name: 'the task ID in a log line is replaced',
    given: 'web-fe.2.uomeugweegeo@n1    | ok\n',
    want: 'web-fe.2.<id>@n1   | ok\n',
  },
  {
    name: 'a word of twelve letters is not treated as an ID',
    given: 'nigelpoulton/ddd-web was successfully pulled\n',
    want: 'nigelpoulton/ddd-web was successfully pulled\n',
  },
  {
    name: 'an age is replaced',
    given: 'Running about a minute ago\n',
    want: 'Running <age> ago\n',
  },
]
for (const { name, given, want } of cases) {
  t.test(name, async (t) => {
    t.equal(normalise(given), want)
  })
}

t.test('a transcript is read as it was written', async (t) => {
  const text = '[n1]$ docker ps\nID\n\n2> no\n(exit status 1)\n\n[n2]$ true\n'
  const steps = readTranscript(text)
  t.same(steps[0], { host: 'n1', line: 'docker ps', text: 'ID\n\n2> no\n(exit status 1)\n' })
  t.equal(writeTranscript(steps), text)
})

t.test('comparisons ignore IDs, node names, ages and the name of the CLI', async (t) => {
  const theirs = `8tvxs9fwpbq3   web.1   n3   Running 2 seconds ago\n2> See 'docker service --help'\n`
  const ours = `te06vifqmlvh   web.1   n1   Running about a minute ago\n2> See 'agent service --help'\n`
  t.equal(differences(theirs, ours), '')
  t.equal(differences('a\nb\n', 'a\nc\n'), '- b\n+ c\n')
  t.equal(differences('a\nb\n', 'b\na\n'), '(another order)\n')
})
