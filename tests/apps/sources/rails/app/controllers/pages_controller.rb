class PagesController < ActionController::Base
  before_action(only: %i[members report]) { redirect_to "/login" unless session[:name] }

  def greeting
    render plain: ENV.fetch("GREETING", "hello")
  end

  def enter
    session[:name] = params[:name]
    redirect_to "/members"
  end

  def members
    render json: { member: session[:name] }
  end

  def report
    send_data "The harvest of edition-1", filename: "report.txt"
  end
end
