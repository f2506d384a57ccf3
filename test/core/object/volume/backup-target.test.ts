// Tests the parser of backup targets.

import t from 'tap'
import {
  describeTarget,
  locationOf,
  parseTarget,
  targetWarning,
  withoutCredentials,
} from '../../../../core/object/volume/backup-target.ts'

const keys = 'AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=hunter2'
const parse = (repository: string, more = keys) =>
  parseTarget(Buffer.from(`RESTIC_REPOSITORY=${repository}\nRESTIC_PASSWORD=hunter2\n${more}`))

t.test("restic's forms of a repository are accepted", async (t) => {
  const cases = {
    '/mnt//backup/': { type: 'directory', path: '/mnt/backup' },
    'local:/mnt': { type: 'directory', path: '/mnt' },
    'sftp:me@nas:/srv/a b': { type: 'sftp', user: 'me', host: 'nas', path: '/srv/a b' },
    'sftp:me@corp@nas:backups': { user: 'me@corp', host: 'nas', path: 'backups' },
    'sftp://me@[::1]:2222//srv': { host: '::1', port: '2222', path: '/srv' },
    'sftp://nas/relative': { host: 'nas', path: 'relative' },
    's3:s3.example.com/bucket': { origin: 'https://s3.example.com', bucket: 'bucket', path: '' },
    's3://host/bucket/a/b/': { origin: 'https://host', path: 'a/b' },
    's3:http://10.0.0.1:9000/b/site': { origin: 'http://10.0.0.1:9000', bucket: 'b', keyId: 'id' },
  }
  for (const [repository, location] of Object.entries(cases)) {
    t.has(parse(repository).location, location, repository)
    t.notMatch(describeTarget(parse(repository)), 'hunter2')
  }
})

t.test('a file that a shell can read is accepted', async (t) => {
  const text = `# Offsite\r\n\r\nexport RESTIC_REPOSITORY="/b"\r\nRESTIC_PASSWORD='a "$b"=#'\nSKEP_NODE=n1\nTZ=UTC`
  t.strictSame(parseTarget(Buffer.from(text)), {
    location: { type: 'directory', path: '/b', node: 'n1' },
    password: 'a "$b"=#',
  })
})

t.test('an invalid target is explained without quoting the secret', async (t) => {
  const cases = [
    ['backups', keys, /absolute path/],
    ['/', keys, /absolute path/],
    ['rest:https://me:hunter2@host/', keys, /absolute path/],
    ['/a/../b', keys, /must not contain "\.\."/],
    ['sftp:-oProxyCommand=x:/a', keys, /SFTP repository/],
    ['sftp:$(id)@host:/a', keys, /SFTP repository/],
    ['sftp:host:~/a', keys, /SFTP repository/],
    ['s3:https://id:hunter2@host/bucket', keys, /S3 repository/],
    ['s3:host:99999/bucket', keys, /S3 repository/],
    ['s3:host/bucket', '', /does not set AWS_ACCESS_KEY_ID/],
    ['/b', 'hunter2', /line 3 does not have the form/],
  ] as const
  for (const [repository, more, message] of cases) {
    t.throws(() => parse(repository, more), { code: 'invalid-argument', message }, repository)
    t.throws(() => parse(repository, more), { message: /^(?!.*hunter2)/s })
  }
  t.throws(() => parseTarget(Buffer.from('RESTIC_REPOSITORY=/b')), /does not set RESTIC_PASSWORD/)
})

t.test('with SKEP_NODE, a worker sees a server as a directory of that node', async (t) => {
  const cases = [
    ['s3:http://host:9000/bucket/site', '/s3:host:9000/bucket/site'],
    ['s3:host/bucket', '/s3:host/bucket'],
    ['sftp://me@host:2222//srv/b', '/sftp:me@host:2222:/srv/b'],
    ['sftp:host:.', '/sftp:host:.'],
  ]
  for (const [repository, path] of cases) {
    const secret = Buffer.from(
      `RESTIC_REPOSITORY=${repository}\nRESTIC_PASSWORD=' "a" '\nSKEP_NODE=n1\n${keys}`,
    )
    const visible = parseTarget(withoutCredentials(secret))
    t.strictSame(visible, { location: { type: 'directory', path, node: 'n1' }, password: ' "a" ' })
    t.equal(locationOf(visible, 'a', 'db'), locationOf(parseTarget(secret), 'b', 'db'))
  }
  t.equal(withoutCredentials(Buffer.from(`${keys}\nSKEP_NODE=n1`)), undefined)
})

t.test('ignored variables are reported without quoting a possible password', async (t) => {
  const warningOf = (text: string) => targetWarning(Buffer.from(text))
  const valid = `RESTIC_REPOSITORY=/b\nRESTIC_PASSWORD=x\n${keys}\n`
  t.equal(warningOf(valid), undefined)
  t.equal(warningOf('OTHER=secret'), undefined)
  t.match(
    warningOf(`${valid}AWS_PROFILE=a\nhunter2==`),
    'sets AWS_PROFILE and an unknown variable,',
  )
})

t.test('the bucket is a host name only where that is required or requested', async (t) => {
  t.match(parse('s3:oss-eu-west-1.aliyuncs.com/b').location, { isVirtualHost: true })
  t.notOk('isVirtualHost' in parse('s3:s3.amazonaws.com/b').location)
  t.throws(() => parse('s3:10.0.0.1/b', `${keys}\nSKEP_BUCKET_LOOKUP=dns`), /has a host name/)
})
