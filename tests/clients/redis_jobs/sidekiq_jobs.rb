# Sidekiq for tests/tests/cluster/redis/redis_jobs.rs. Arguments: `enqueue FIRST LAST`.
require "sidekiq"

class Job
  include Sidekiq::Worker

  def perform(id) = File.write("sidekiq.done", "#{id}\n", mode: "a")
end

if $PROGRAM_NAME == __FILE__
  (ARGV[1].to_i..ARGV[2].to_i).each do |id|
    break if File.exist?("stop")

    Job.perform_async(id)
    File.write("sidekiq.enqueued", "#{id}\n", mode: "a")
  rescue Redis::BaseError => e
    warn e
  ensure
    sleep 0.2
  end
end
