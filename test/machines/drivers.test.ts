// Tests the built-in runtime's volume options and log drivers against a real kernel's NFS and CIFS
// clients, nfsd, Samba, journald and rsyslog. The servers run on the same virtual machine.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { freshAgent } from '../../scripts/build/fresh-agent.ts'
import { machineKinds, machineParts, machineSkipReason } from '../../scripts/lab/machines.ts'
import { savedImage } from '../support/images/image-store.ts'
import { imageArchive, shellImage } from '../support/images/images.ts'
import { tarOf } from '../support/images/tar.ts'
import { openLab } from '../support/lab.ts'
import { startMachine } from '../support/machines/machine.ts'
import { startNotes, waitMs } from '../support/machines/machine-story.ts'
import { waitFor } from '../support/wait.ts'

const asked = (process.env['MACHINES'] ?? '').split(' ')
const isAsked = asked.includes('all') || asked.includes('servers')
const skip = machineSkipReason() ?? (isAsked ? false : 'part of "make machines"')

const servers = String.raw`set -e
mkdir -p /srv/nfs /srv/squashed /srv/smb; chmod 777 /srv/squashed /srv/smb
echo '127.0.0.9 nas' >>/etc/hosts
echo '/srv/nfs 127.0.0.0/8(rw,no_root_squash,no_subtree_check)
/srv/squashed 127.0.0.0/8(rw,no_subtree_check)' >/etc/exports
mkdir -p /etc/nfs.conf.d; printf '[nfsd]\ngrace-time=10\nlease-time=10\n' >/etc/nfs.conf.d/short.conf
printf '[share]\npath = /srv/smb\nread only = no\n' >>/etc/samba/smb.conf
useradd ann; printf 'se,cret\nse,cret\n' | smbpasswd -s -a ann
echo 'module(load="imudp") input(type="imudp" address="127.0.0.1" port="514")
module(load="imtcp") input(type="imtcp" address="127.0.0.1" port="514")
template(name="parts" type="string" string="%inputname% %pri-text% %programname% %msg%\n")
local3.* action(type="omfile" file="/var/log/parts" template="parts")' >/etc/rsyslog.d/test.conf
systemctl restart nfs-server smbd rsyslog`

const stack = `
x-writer: &writer
  image: shell:1
  command: [sh, -c, 'trap exit TERM; echo started >>/data/starts; echo out; echo err >&2; sleep 1000000 & wait']
services:
  nfs:
    <<: *writer
    volumes: ['nfs:/data']
    logging: { driver: journald, options: { tag: 'app-{{.ImageName}}', labels: com.docker.stack.namespace } }
  smb:
    <<: *writer
    volumes: ['smb:/data']
    logging:
      driver: syslog
      options: { syslog-address: 'tcp://127.0.0.1', syslog-format: rfc5424micro, syslog-facility: local3, tag: smb }
volumes:
  nfs:
    driver_opts: { type: nfs, o: 'addr=nas,nfsvers=4,rw', device: ':/srv/nfs' }
  smb:
    driver_opts: { type: cifs, o: 'username=ann,password=se,,cret', device: //nas/share }
`

await t.test(machineKinds.servers.about, { skip }, async (t) => {
  const note = startNotes(t)
  const agent = await freshAgent()
  const parts = await machineParts('servers')
  const lab = await openLab({ hosts: 0 })
  t.teardown(() => lab.close())
  const machine = await startMachine(lab, { number: 1, parts })
  const put = async (name: string, content: string | Uint8Array): Promise<void> => {
    writeFileSync(join(lab.directory, name), content)
    await machine.copy(join(lab.directory, name), name)
  }
  const describe = async (): Promise<string> => {
    const { stdout, stderr } = await machine.run(
      'agent stack ps --no-trunc app; systemctl --failed; journalctl -b -u skep -n 30',
    )
    return `${stdout}${stderr}`
  }
  const until = (line: string): Promise<string> =>
    waitFor({ what: line, timeoutMs: waitMs, everyMs: 1_000, describe }, async () => {
      return (await machine.must(line)) || 'done'
    })
  const runWith = (options: string, command: string, flags = '') =>
    machine.run(
      `agent container run --rm ${flags} --mount 'type=volume,dst=/data,${options}' shell:1 ${command}`,
    )
  const nfs = (path: string, o: string): string =>
    `volume-opt=type=nfs,volume-opt=device=:${path},"volume-opt=o=${o}"`
  const seed = tarOf([{ path: 'data/seed', content: Buffer.from('from the image') }])
  const layers = [imageArchive(shellImage()), seed]
  await put('servers.sh', servers)
  await put('stack.yml', stack)
  await put('image.tar', savedImage({ names: ['shell:1'], layers }))
  await machine.copy(agent, '/usr/local/bin/agent')
  await machine.must('sh servers.sh && agent init && agent image load -i image.tar', waitMs)
  note('the servers and the agent run')

  await machine.must('agent stack deploy --detach -c stack.yml app')
  await until('test -s /srv/nfs/starts -a -s /srv/smb/starts')
  t.equal(await machine.must('cat /srv/nfs/seed'), 'from the image')
  t.equal(await machine.must('cat /srv/smb/seed'), 'from the image')
  note('both shares are mounted')

  const journal = 'journalctl -o json -t app-shell:1'
  await until(`${journal} | grep '"err"'`)
  const entries = (await machine.must(journal)).split('\n').map((line) => JSON.parse(line))
  const fields = { CONTAINER_NAME: /^app_nfs\.1\./, COM_DOCKER_STACK_NAMESPACE: 'app' }
  t.match(entries, [
    { MESSAGE: 'out', PRIORITY: '6', IMAGE_NAME: 'shell:1', ...fields },
    { MESSAGE: 'err', PRIORITY: '3', CONTAINER_ID: /^[0-9a-f]{12}$/, ...fields },
  ])
  await until("grep -x 'imtcp local3.err smb err' /var/log/parts")
  const syslog = '--log-driver syslog --log-opt syslog-facility=local3 --log-opt tag=once'
  const udp = `${syslog} --log-opt syslog-address=udp://127.0.0.1 --log-opt syslog-format=rfc3164`
  const squashed = await runWith(
    nfs('/srv/squashed', 'addr=nas,nfsvers=3,nolock'),
    'cat /data/seed',
    udp,
  )
  t.match(squashed, { code: 0, stdout: 'from the image' })
  await until("grep 'imudp local3.info once  *from the image' /var/log/parts")
  await machine.must(`agent container run --rm ${syslog} shell:1 echo local`)
  await until("grep 'imuxsock local3.info once  *local' /var/log/parts")
  note('the lines have arrived')

  const wrong =
    'volume-opt=type=cifs,volume-opt=device=//nas/share,"volume-opt=o=user=ann,pass=hunter2"'
  const refused = await runWith(`src=wrong,${wrong}`, 'true')
  t.match(refused.stderr, 'cannot mount cifs //nas/share on nas as volume wrong: permission denied')
  t.notMatch(`${refused.stderr}${await machine.must('journalctl -u skep')}`, /hunter2|se,,?cret/)

  const filter =
    "nft add table ip nas && nft add chain ip nas in '{ type filter hook input priority 0; }'"
  await machine.must(`${filter} && nft add rule ip nas in ip daddr 127.0.0.9 drop`)
  await machine.must('systemctl restart skep')
  await until('agent service ls')
  const waiting = [
    runWith(`src=silent,${nfs('/srv/nfs', 'addr=nas,nfsvers=4')}`, 'true'),
    runWith('src=app_nfs', 'true'),
  ]
  const copied = machine.run('agent container cp $(agent container ls -q -f name=app_nfs):/data .')
  t.equal(await machine.must('agent container run --rm shell:1 echo served'), 'served')
  await machine.must('agent volume inspect app_nfs')
  for (const { stderr } of await Promise.all(waiting)) {
    t.match(stderr, /cannot mount nfs :\/srv\/nfs on nas as volume \w+: .*check that the server is/)
  }
  t.match((await copied).stderr, 'its volume app_nfs does not respond')
  t.equal(await machine.must('agent volume ls -q | sort | xargs'), 'app_nfs app_smb')
  await machine.must('nft delete table ip nas')
  note('a silent server blocks nothing')

  await machine.reboot()
  await until('test $(wc -l </srv/nfs/starts) -ge 2 -a $(wc -l </srv/smb/starts) -ge 2')
  note('the shares are mounted again after a reboot')

  await machine.must('agent stack rm app')
  await until('! grep skep/runtime/mounts /proc/mounts && agent volume rm --force app_nfs app_smb')
  t.equal(
    await machine.must('ls /srv/nfs /srv/smb | xargs'),
    '/srv/nfs: seed starts /srv/smb: seed starts',
  )
})
