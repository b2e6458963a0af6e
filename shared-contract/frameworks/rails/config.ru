# frozen_string_literal: true

# The application around the code of docs/guides/sql.md.

require 'base64'
require 'logger'
require 'rails'
require 'action_controller/railtie'
require 'active_record/railtie'

# Takes its database from DATABASE_URL.
class Shop < Rails::Application
  config.load_defaults 6.1
  config.root = Dir.pwd
  config.api_only = true
  config.eager_load = true
  config.logger = Logger.new($stderr)
  config.secret_key_base = SecureRandom.hex
end

Shop.initialize!
Shop.routes.draw do
  post 'orders/:id', to: 'orders#create'
  post 'events', to: 'events#create'
  post 'repetitions', to: 'repetitions#create'
end

%w[outbox inbox webhook events_controller].each { |name| require_relative name }

# The base class of the models.
class ApplicationRecord < ActiveRecord::Base
  self.abstract_class = true
end

class Order < ApplicationRecord; end
class Bill < ApplicationRecord; end
class Shipment < ApplicationRecord; end

# The handler. Some customers make it fail in ways that Rails does not report.
module Billing
  def self.apply(event)
    Bill.create!(event: event['eventId'])
    Shipment.create!(event: event['eventId'])

    case event['payload']['customer']
    when 'declined' then raise ActiveRecord::Rollback
    when 'swallowed' then Kernel.suppress(ActiveRecord::StatementInvalid) { Bill.connection.execute('SELECT 1 / 0') }
    end
  end
end

# Places an order.
class OrdersController < ActionController::API
  def create
    placed = { customer: 'Zoë', total: '19.90', lines: [] }

    Order.transaction do
      order = Order.create!(id: params[:id], total: placed[:total])
      Outbox.append('shop.order.placed', order.id, placed)
    end
    head :no_content
  end
end

# Repeats equal calls within one request, with no write between them that would clear the query cache.
class RepetitionsController < ActionController::API
  def create
    raise 'the query cache is off' unless ApplicationRecord.connection.query_cache_enabled

    2.times do
      Inbox.handle(request.raw_post, nil) do |event|
        2.times { Outbox.append('shop.order.placed', 'order-1', event['payload']) }
      end
    end
    head :no_content
  end
end

run Rails.application
