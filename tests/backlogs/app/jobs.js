// BullMQ and pg-boss. Arguments: `LIBRARY work`, or `LIBRARY enqueue DELAY NAME...`.
const {execFile} = require('child_process')
const {promisify} = require('util')

const [library, mode, delay, ...names] = process.argv.slice(2)
const run = name => promisify(execFile)('sh', ['job.sh', library, name])

async function bullmq() {
  const {Queue, Worker} = require('bullmq')
  const options = {connection: {url: `${process.env.REDIS_URL.replace(/\/\d*$/, '')}/1`}, prefix: 'shop'}
  if (mode === 'work') {
    const worker = new Worker('mail', job => run(job.name), options).on('error', console.error)
    return () => worker.close()
  }
  const opts = {delay: delay * 1000, attempts: 3, backoff: 3000}
  await new Queue('mail', options).addBulk(names.map((name, at) => ({name, opts: {...opts, priority: at % 2}})))
}

async function pgBoss() {
  const {PgBoss} = require('pg-boss')
  const intervals = {superviseIntervalSeconds: 5, monitorIntervalSeconds: 5}
  const boss = new PgBoss({connectionString: process.env.DATABASE_URL, max: 2, ...intervals})
  await boss.on('error', console.error).start()
  await boss.createQueue('mail')
  if (mode === 'work') {
    const runAll = jobs => Promise.all(jobs.map(job => run(job.data.name)))
    await boss.work('mail', {pollingIntervalSeconds: 0.5, batchSize: 4}, runAll)
    return () => boss.stop({timeout: 600000})
  }
  const options = {startAfter: new Date(Date.now() + delay * 1000), retryLimit: 5, retryDelay: 3}
  // A job whose completion is lost in the failover stays active until it expires.
  await boss.insert('mail', names.map(name => ({...options, data: {name}, expireInSeconds: name.startsWith('long') ? 600 : 15})))
}

(library === 'bullmq' ? bullmq : pgBoss)().then(stop => {
  if (!stop) process.exit(0)
  process.on('SIGTERM', () => stop().then(() => process.exit(0)))
})
